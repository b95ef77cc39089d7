"""A user from `auth grant` can run each tool, on a member of `kvraft init` with mutual TLS."""

import asyncio
import re
import ssl
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import kvraft
from jepsen_like.cluster.members import KVRAFT, Member, free_ports, wait_until
from jepsen_like.sim.layers.fakes import FakeKernel
from kvraft.embedded.sync import SyncNode
from kvraft.layers.flannel import iptables
from kvraft.tools.init.main import main as init
from tests.cli.conftest import kvraftctl
from tests.layers.flannel.hosts import make_settings, running

pytestmark = [pytest.mark.linux, pytest.mark.timeout(300), pytest.mark.usefixtures("quick_hashes")]

BIN = Path(sys.executable).parent
TIMEOUT_S = 90
PATIENT = ("--timeout=60s", "--total-timeout=60s")


class Site(Member):
    """A member that has only the settings of its `kvraft.env`, and the client `web`."""

    def __init__(self, root):
        super().__init__(KVRAFT, "a", root, tuple(free_ports(2)))
        assert init([str(root / "cluster"), f"a={self.host}", "--client", "web"]) == 0
        text = (root / "cluster/a/kvraft.env").read_text()
        text = text.replace("/etc/kvraft", str(root / "cluster/a"))
        text = re.sub(r":(2379|2380)\b", lambda port: f":{self.ports[port[1] == '2380']}", text)
        self.environment = dict(re.findall(r"^(ETCD_\w+)=(.*)", text, re.MULTILINE))
        self.client_url = self.environment["ETCD_ADVERTISE_CLIENT_URLS"]
        names = {"ca": "ca.pem", "cert": "client.pem", "key": "client.key"}
        self.files = {kind: f"{root}/cluster/clients/web/{name}" for kind, name in names.items()}
        self.context = ssl.create_default_context(cafile=self.files["ca"])
        self.context.load_cert_chain(self.files["cert"], self.files["key"])
        self.tls = [f"--{kind}-file={path}" for kind, path in self.files.items()]
        self.layer_flags = [f"--etcd-{kind}file={path}" for kind, path in self.files.items()]
        self.layer_flags += ["--etcd-username=web", "--etcd-password=pw"]

    def arguments(self):
        return [*self.command, "--data-dir", str(self.data_dir)]

    def ctl(self, *words, user="web:pw"):
        connection = f"--endpoints={self.client_url}", *self.tls, *PATIENT
        ran = kvraftctl(*connection, "-u", user, *map(str, words), typed=b"pw\n")
        assert ran.code == 0, ran.err
        return ran.out

    def grant(self, prefix):
        self.ctl("auth", "grant", "web", prefix, user="root:secret")

    def client(self):
        return kvraft.SyncClient(
            self.client_url,
            username="web",
            password="pw",
            tls=self.context,
            timeout_s=TIMEOUT_S,
            connect_timeout_s=TIMEOUT_S,
        )


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("granted"))
    site.start()
    try:
        site.wait_ready()
        site.ctl("auth", "setup", user="root:secret")
        yield site
    finally:
        site.kill()


@contextmanager
def daemon(name, *words):
    with subprocess.Popen([BIN / name, *words]) as process:
        try:
            yield
        finally:
            process.terminate()


def test_confd_and_a_mapping_follow_a_prefix_from_before_its_first_key(site, tmp_path):
    site.grant("/app")
    for directory in ("conf.d", "templates"):
        (tmp_path / directory).mkdir()
    out = tmp_path / "out"
    (tmp_path / "templates/t").write_text('{{getv "/app/color"}}')
    (tmp_path / "conf.d/a.toml").write_text(f'[template]\nsrc="t"\ndest="{out}"\nkeys=["/app"]')
    words = ["-watch", f"-confdir={tmp_path}", f"-node={site.client_url}"]
    words += [f"-client-{kind}={site.files[kind]}" for kind in ("cert", "key")]
    words += [f"-client-ca-keys={site.files['ca']}", "-basic-auth", "-username=web", "-password=pw"]
    with daemon("kvraft-confd", *words), site.client() as client, client.mapping("/app") as found:
        for color in ("blue", "red"):
            client.set("/app/color", text := f'"{color}"')
            wait_until("confd", lambda t=text: out.exists() and out.read_text() == t, TIMEOUT_S)
            wait_until("the mapping", lambda c=color: found.get("color") == c, TIMEOUT_S)
        for key in ("/", "/ap", "/apple"):
            with pytest.raises(kvraft.Unauthorized):
                client.get(key, recursive=True)


def test_kvraftctl_copies_and_compares_a_prefix(site, tmp_path):
    site.grant("/team/data")
    site.ctl("set", "/team/data/a/k", "1")
    site.ctl("export", "/team/data", "--output", tmp_path / "data.json")
    site.ctl("rm", "--recursive", "/team/data")
    site.ctl("import-json", tmp_path / "data.json")
    assert site.ctl("ls", "--recursive", "/team/data") == "/team/data/a\n/team/data/a/k\n"
    assert site.ctl("watch", "--recursive", "--after-index=1", "/team/data").endswith(
        "/team/data/a/k\n1\n"
    )
    with SyncNode(name="n", client_url="http://127.0.0.1:0") as target:
        for words in (("setup",), ("grant", "web", "/team/data")):
            connection = f"--endpoints={target.client_url}", *PATIENT, "-u=root:secret"
            assert kvraftctl(*connection, "auth", *words, typed=b"pw\n").code == 0
        both = "--prefix=/team/data", site.client_url, target.client_url
        site.ctl("sync", "--until-idle=100ms", *both)
        target.set("/team/data/old", "1")
        site.ctl("sync", "--once", "--merge", "--delete", *both)
        site.ctl("diff", *both)
        assert target.get("/team/data/a/k").value == "1"


def test_the_command_in_a_denial_grants_the_access(site):
    site.grant("/other")
    with site.client() as client, client.lease(60) as lease:
        for attempt, prefix in (
            (client.lock("job").acquire, "/_locks/job"),
            (client.lock("a/b*c").acquire, "/_locks/a"),
            (client.claim("/roles/one", "me").try_acquire, "/roles/one"),
            (client.election("boss", "me").campaign, "/_elections/boss"),
            (client.election("read").leader, "/_elections/read"),
            (lambda: next(iter(client.election("seen").observe())), "/_elections/seen"),
            (lambda: lease.set("/hosts/a", "1"), "/hosts/a"),
        ):
            with pytest.raises(kvraft.Unauthorized) as denied:
                attempt()
            assert re.findall("`(.*?)`", str(denied.value)) == [
                f"kvraftctl auth grant web {prefix}"
            ]
            assert denied.value.code == 110
            site.grant(prefix)
            attempt()


def test_once_per_works_with_a_grant_for_only_its_name(site):
    site.grant("/other")
    with site.client() as client:
        with pytest.raises(kvraft.Unauthorized, match="auth grant web /_locks/report`"):
            client.once_per("report", 3600)
        site.grant("/_locks/report")
        assert [client.once_per("report", 3600) for _ in range(2)] == [True, False]


def test_flanneld_acquires_a_subnet(site, tmp_path, monkeypatch):
    monkeypatch.setattr(iptables, "_PROGRAM", "no-iptables")
    site.grant("/coreos.com/network")
    config = '-net-config={"Network": "10.5.0.0/16", "Backend": {"Type": "host-gw"}}'
    options = make_settings(
        tmp_path, f"-etcd-endpoints={site.client_url}", config, *site.layer_flags
    )

    async def run():
        async with options.store_access.client() as store, running(store, FakeKernel(), options):
            assert "FLANNEL_SUBNET=10.5." in (tmp_path / "1.env").read_text()

    asyncio.run(run())


def test_fleetd_runs_a_unit_from_fleetctl(site, tmp_path):
    site.grant("/_coreos.com/fleet")
    unit = tmp_path / "a.service"
    unit.write_text(f"[Service]\nType=oneshot\nExecStart=/bin/touch {tmp_path}/ran\n")
    words = [f"--etcd-servers={site.client_url}", "--etcd-request-timeout=60", "--machine-id=aa"]
    words += ["--unit-backend=process", f"--units-directory={tmp_path}/units"]
    fleetctl = [BIN / "kvraft-fleetctl", "--driver=etcd", f"--endpoint={site.client_url}"]
    fleetctl += ["--request-timeout=60", *site.layer_flags]
    with daemon("kvraft-fleetd", *words, "--public-ip=127.0.0.1", *site.layer_flags):
        subprocess.run([*fleetctl, "start", unit], check=True, timeout=TIMEOUT_S)
        wait_until("the unit has run", (tmp_path / "ran").exists, TIMEOUT_S)
        subprocess.run([*fleetctl, "destroy", "a"], check=True, timeout=TIMEOUT_S)
    wrong = [*fleetctl, "--etcd-password=x", "list-units"]
    denied = subprocess.run(wrong, capture_output=True, check=False)
    assert b"pass --etcd-username and --etcd-password" in denied.stderr
