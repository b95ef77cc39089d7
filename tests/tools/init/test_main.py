"""`kvraft init` on a real directory. `tests/docs/test_production_guide.py` runs its clusters."""

import errno
import os
import re
import shutil
import signal
import ssl
import stat
import subprocess
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import yaml
from cryptography import x509

from kvraft.lib import system
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.certificates import peer_port_warnings
from kvraft.server.transport.tls import Tls
from kvraft.tools.admin import root_password
from kvraft.tools.init.main import main

pytestmark = pytest.mark.unix

HOSTS = {"a": "10.0.0.1", "b": "2001:db8::2", "c": "db.example.com"}
MEMBERS = ["a=10.0.0.1", "b=[2001:DB8:0::2]", "c=DB.example.com"]


@pytest.fixture(autouse=True)
def no_sync(monkeypatch):
    monkeypatch.setattr(system, "sync_file", lambda handle: None)


@pytest.fixture
def site(tmp_path):
    directory = tmp_path / "it's $my cluster"
    assert init(directory, *MEMBERS, "--client", "root") == 0
    return directory


def init(directory, *words):
    try:
        return main([str(directory), *words])
    except SystemExit as stop:
        return stop.code


def crash(monkeypatch, renames, directory, *words):
    """Run the command on a disk that fails after this number of renames."""
    allowed = iter(range(renames))

    def rename(old, new):
        if next(allowed, None) is None:
            raise OSError(errno.EIO, "Input/output error")
        os.rename(old, new)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", rename)
        return init(directory, *words)


def contents(directory):
    paths = directory.rglob("*")
    return {str(p.relative_to(directory)): p.is_file() and p.read_bytes() for p in paths}


def changes(directory, *words):
    """Run the command, and return the files that it has created or changed."""
    before = contents(directory)
    assert init(directory, *words) == 0
    after = contents(directory)
    assert before.keys() <= after.keys()
    return {path for path, data in after.items() if data and data != before.get(path)}


def settings(site, name):
    lines = (site / name / "kvraft.env").read_text().splitlines()
    pairs = (line.split("=", 1) for line in lines if line.startswith("ETCD_"))
    return {key: value.replace("/etc/kvraft", str(site / name)) for key, value in pairs}


def handshake(server, client, server_ca, client_ca, host):
    """Connect two certificates in memory, with Python's strict verification."""
    ends, incoming, outgoing = [], ssl.MemoryBIO(), ssl.MemoryBIO()
    for protocol, stem, ca in (
        (ssl.PROTOCOL_TLS_CLIENT, client, server_ca),
        (ssl.PROTOCOL_TLS_SERVER, server, client_ca),
    ):
        context = ssl.SSLContext(protocol)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_verify_locations(ca)
        context.load_cert_chain(f"{stem}.pem", f"{stem}.key")
        ends.append(context.wrap_bio(incoming, outgoing, bool(ends), None if ends else host))
        incoming, outgoing = outgoing, incoming
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return [end.getpeercert() for end in ends]


def connect(site, name, host, client="admin/client"):
    tls = site / name / "tls"
    cas = site / "admin/ca.pem", tls / "clients-ca.pem"
    return handshake(tls / "server", site / client, *cas, host)


@pytest.mark.ci
@pytest.mark.parametrize("name", HOSTS)
def test_strict_verification_accepts_clients_peers_and_joining_members(site, name):
    tls, host = site / name / "tls", HOSTS[name]
    ca = tls / "members-ca.pem"
    assert all(handshake(tls / "peer", site / "a/tls/peer", ca, ca, host))
    for client in ("admin/client", "prometheus/client", "clients/root/client", "a/tls/server"):
        _, certificate = connect(site, name, host, client)
        assert "commonName" not in str(certificate["subject"])  # it would be a v3 user


def test_a_client_can_act_neither_as_a_peer_nor_as_a_server(site):
    tls, client = site / "a/tls", site / "clients/root/client"
    members, clients = tls / "members-ca.pem", tls / "clients-ca.pem"
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(tls / "peer", client, members, members, HOSTS["a"])
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client, client, clients, clients, HOSTS["a"])


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "listen"), [("a", "10.0.0.1"), ("b", "[2001:db8::2]"), ("c", "0.0.0.0")]
)
def test_the_server_accepts_the_settings_without_a_warning(site, name, listen):
    assert init(site, "--enable-v3") == 0
    found = server_settings.parse([], settings(site, name))
    assert (found.name, found.enable_v3, found.quota_bytes) == (name, True, 500_000_000)
    assert found.listen_peer_urls == (f"https://{listen}:2380",)
    assert found.client_tls.client_cert_auth
    client, peer = Tls.load(found.client_tls, peer=False), Tls.load(found.peer_tls, peer=True)
    assert not list(peer_port_warnings(found, client, peer))
    now_s = datetime.now(UTC).timestamp()
    assert client.problems(now_s) + peer.problems(now_s) == []


def test_files_are_private_from_their_creation_and_members_get_no_secret(tmp_path, monkeypatch):
    modes, site = set(), tmp_path / "new"
    tmp_path.chmod(0o700)
    monkeypatch.setattr(system, "sync_file", lambda handle: modes.add(os.fstat(handle).st_mode))
    umask = os.umask(0)
    try:
        assert init(site, *MEMBERS) == 0
    finally:
        assert os.umask(umask) == 0
    modes |= {path.stat().st_mode for path in (site, *site.rglob("*"))}
    assert modes == {stat.S_IFREG | 0o600, stat.S_IFREG | 0o700, stat.S_IFDIR | 0o700}
    files = contents(site)
    for secret in ("ca/members.key", "ca/clients.key", "root.password"):
        holders = [path for path, data in files.items() if data and files[secret].strip() in data]
        assert holders == [secret]


def test_each_cluster_has_its_own_token_and_password(site, tmp_path):
    other = tmp_path / "other"
    assert init(other, *MEMBERS) == 0
    key = "ETCD_INITIAL_CLUSTER_TOKEN"
    assert settings(site, "a")[key] == settings(site, "b")[key] != settings(other, "a")[key]
    assert (site / "root.password").read_text() != (other / "root.password").read_text()


@pytest.mark.ci
def test_admin_env_works_from_any_directory(site, monkeypatch):
    monkeypatch.chdir(site)
    assert changes(Path()) == set()
    script = '. "$0"; cat "$ETCDCTL_CACERT" "$ETCDCTL_CERT" "$ETCDCTL_KEY" >/dev/null; env'
    printed = subprocess.check_output(["sh", "-ec", script, site / "admin.env"], cwd="/", text=True)
    assert f"ETCDCTL_PASSWORD={(site / 'root.password').read_text()}" in printed
    assert "=https://10.0.0.1:2379,https://[2001:db8::2]:2379,https://db.example" in printed


@pytest.mark.ci
@pytest.mark.parametrize("content", ["pw", "\ufeffpw\r\n", " p\ufeffw\t \n\n", "\uff21*\\$x\n"])
def test_admin_env_and_restore_read_the_same_password(site, content):
    (site / "root.password").write_bytes(content.encode())
    script = '. "$0"; printenv ETCDCTL_PASSWORD'
    printed = subprocess.check_output(["sh", "-ec", script, site / "admin.env"])
    assert printed == root_password.read(str(site / "root.password")) + b"\n"


def test_prometheus_scrapes_all_members_with_the_shipped_rules(site):
    job = yaml.safe_load((site / "prometheus/prometheus.yml").read_text())["scrape_configs"][0]
    targets = ["10.0.0.1:2379", "[2001:db8::2]:2379", "db.example.com:2379"]
    assert job["static_configs"] == [{"targets": targets}]
    assert job["scrape_interval"] == "15s"
    rules = Path(__file__).parents[3] / "packaging/prometheus/alerts.yml"
    assert (site / "prometheus/alerts.yml").read_bytes() == rules.read_bytes()


def test_repeating_the_command_changes_nothing(site):
    assert changes(site, *MEMBERS, "--client", "root") == set()


def test_an_added_member_joins_and_options_are_remembered(site, capsys):
    assert init(site, "--enable-v3", "--quota-backend-bytes", "1000") == 0
    changed = {path for path in changes(site, "d=10.0.0.4") if not path.startswith("d/")}
    assert "d will join the running cluster" in capsys.readouterr().out
    lists = {"admin.env", "push.sh", "prometheus/prometheus.yml", "ca/cluster.json"}
    assert changed == {*lists, *(f"{name}/kvraft.env" for name in HOSTS)}
    old, new = settings(site, "a"), settings(site, "d")
    assert [one["ETCD_INITIAL_CLUSTER_STATE"] for one in (old, new)] == ["new", "existing"]
    assert old["ETCD_INITIAL_CLUSTER"] == new["ETCD_INITIAL_CLUSTER"]
    assert new["ETCD_AUTO_COMPACTION_RETENTION"] == "1h"
    assert new["ETCD_QUOTA_BACKEND_BYTES"] == "1000"
    assert all(connect(site, "d", "10.0.0.4"))


def test_a_member_is_replaced_at_a_new_address_or_removed(site):
    assert init(site, "--replace", "a=10.0.0.9", "--remove", "b") == 0
    found = settings(site, "a")
    assert found["ETCD_INITIAL_CLUSTER"] == "a=https://10.0.0.9:2380,c=https://db.example.com:2380"
    assert found["ETCD_INITIAL_CLUSTER_STATE"] == "existing"
    assert all(connect(site, "a", "10.0.0.9"))


@pytest.mark.parametrize(
    ("words", "url"),
    [
        (["--replace", "a=2001:db8::9"], "https://[2001:db8::9]:2380"),
        (["--replace", "a=10.0.0.1"], ""),
        (["d=10.0.0.4"], ""),
    ],
)
def test_member_update_is_suggested_only_for_a_changed_address(site, capsys, words, url):
    assert init(site, *words) == 0
    output = capsys.readouterr().out
    move = f"if a moves with its data, run kvraftctl member update --name a {url}\notherwise a will"
    assert move in output if url else "member update" not in output
    assert "requires kvraftctl member add" in output


def test_renewal_replaces_every_certificate_and_nothing_else(site):
    stems = [f"{name}/tls/{role}" for name in HOSTS for role in ("peer", "server")]
    stems += [f"{name}/client" for name in ("admin", "prometheus", "clients/root")]
    paths = {f"{stem}.pem" for stem in stems}
    assert changes(site, "--renew", "--days", "700") == {*paths, "ca/cluster.json"}
    for path in paths:
        end = x509.load_pem_x509_certificate((site / path).read_bytes()).not_valid_after_utc
        assert round((end - datetime.now(UTC)) / timedelta(days=1)) == 700
    assert all(connect(site, "a", HOSTS["a"]))


@pytest.mark.ci
@pytest.mark.parametrize("path", ["a/kvraft.env", "a/tls/peer.pem", "prometheus/alerts.yml"])
def test_an_edited_file_is_kept_until_it_is_deleted(site, path, capsys):
    (site / path).write_bytes((site / path).read_bytes() + b"# mine\n")
    assert path not in changes(site, "d=10.0.0.4")
    assert f"kept the edited file {site / path}" in capsys.readouterr().err
    (site / path).unlink()
    assert path in changes(site)


def test_the_warning_lists_only_the_machines_that_an_edited_script_lacks(site, capsys):
    lines = (site / "push.sh").read_text().splitlines(keepends=True)
    (site / "push.sh").write_text("".join(line for line in lines if "curl" not in line))
    assert "push.sh" not in changes(site, "--observer", "edge=10.0.0.4")
    assert capsys.readouterr().err.splitlines()[1:] == [
        "  it lacks: machines='a b c edge'",
        "  it lacks: push edge 10.0.0.4",
    ]


def test_the_warning_lists_the_settings_that_an_edited_file_lacks(site, capsys):
    with open(site / "c/kvraft.env", "a") as file:
        file.write("ETCD_HEARTBEAT_INTERVAL=200\n")
    assert "c/kvraft.env" not in changes(site, "--replace", MEMBERS[2], "--enable-v3")
    assert capsys.readouterr().err.splitlines()[1:] == [
        "  it lacks: ETCD_INITIAL_CLUSTER_STATE=existing",
        "  it lacks: ETCD_ENABLE_V3=true",
        "  it lacks: ETCD_AUTO_COMPACTION_RETENTION=1h",
    ]


def test_a_renewal_that_skips_an_edited_certificate_fails(site, capsys):
    path = site / "a/tls/peer.pem"
    path.write_bytes(path.read_bytes() + b"# mine\n")
    before = contents(site)
    assert init(site, "--renew") == 1
    assert f"did not reissue {path};" in capsys.readouterr().err
    assert path.read_bytes() == before["a/tls/peer.pem"]
    assert (site / "b/tls/peer.pem").read_bytes() != before["b/tls/peer.pem"]


def test_windows_line_endings_and_byte_order_marks_are_not_edits(site, capsys):
    before = contents(site)
    for path, data in before.items():
        if data:
            (site / path).write_bytes(b"\xef\xbb\xbf" + data.replace(b"\n", b"\r\n"))
    assert "a/tls/peer.pem" in changes(site, "--renew")
    assert capsys.readouterr().err == ""
    for path in ("a/kvraft.env", "a/tls/members-ca.pem", "admin/ca.pem"):
        assert (site / path).read_bytes() == before[path]
    script = '. "$0"; echo "$ETCDCTL_PASSWORD"'
    password = subprocess.check_output(["sh", "-c", script, site / "admin.env"])
    assert password == before["root.password"]


def test_a_deleted_key_is_replaced_with_its_certificate(site):
    (site / "admin/client.key").unlink()
    assert changes(site) == {"admin/client.key", "admin/client.pem", "ca/cluster.json"}
    assert all(connect(site, "a", HOSTS["a"]))


def test_secrets_that_were_moved_away_are_not_created_again(site, capsys):
    for path in ("root.password", "ca/members.key"):
        (site / path).unlink()
    assert "root.password" not in changes(site, "--client", "web")
    assert "root.password is missing" in capsys.readouterr().err
    before = contents(site)
    assert init(site, "--renew") == 1
    assert "ca/members.key is missing" in capsys.readouterr().err
    assert contents(site) == before


@pytest.mark.parametrize(
    ("path", "data", "message"),
    [
        ("ca/cluster.json", b"[]", "cannot read"),
        ("ca/cluster.json", b'{"format": 3}', "upgrade kvraft"),
        ("ca/cluster.json", b"{", "cannot read"),
        ("ca/proxies.json", b'{"x": 1}', "proxies.json"),
        ("ca/clients.key", b"junk", "not an unencrypted"),
        ("ca/clients.key", "ca/members.key", "does not match"),
        ("admin/client.key", b"", "not an unencrypted"),
    ],
)
def test_corrupt_files_are_reported(site, path, data, message, capsys):
    (site / path).write_bytes(data if isinstance(data, bytes) else (site / data).read_bytes())
    before = contents(site)
    assert init(site, "--renew") == 1
    assert message in capsys.readouterr().err
    assert contents(site) == before


BAD_ADDRESSES = ["", "0.0.0.0", "::", "10.0.0.256", "10.0.0.1:2379", "https://a", "fe80::1%eth0"]
BAD_ADDRESSES += ["a b", "a,b", "a\n", "*.example.com", "a_b", "-a", "a..b", "é", "a" * 64, "[a]"]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        *(([f"x={address}"], "invalid address") for address in BAD_ADDRESSES),
        *(([f"{name}=10.0.0.7"], "invalid name") for name in ("", "../x", ".x", "x,y", "x" * 51)),
        *(([f"{name}=10.0.0.7"], "reserved or in use") for name in ("ca", "Admin.env", "A")),
        (["x"], "is not NAME=ADDRESS"),
        (["x=10.0.0.1"], "two members have the address"),
        (["x=10.0.0.7", "x=10.0.0.8"], "given twice"),
        (["--client", "../x"], "invalid name"),
        (["--remove", "x"], "no such member"),
        (["--replace", "x=10.0.0.7"], "no such member"),
        (["--san", "x=lb.example.com"], "there is no member x"),
        (["--san", "https://lb"], "invalid address"),
        (["--retire", "x"], "no such client or member"),
        (["--bootstrapped"], "has no cluster yet"),
        (["--retire-all"], "has no cluster yet"),
        (["--proxy", "a=10.0.0.7"], "reserved or in use"),
        (["--observer", "x=10.0.0.1"], "have the address"),
        (["--observer", "x"], "is not NAME=ADDRESS"),
        (["--trust-new-ca", "clients", "--use-new-ca"], "one step at a time"),
        (["--days", "0"], "--days must be"),
        (["--quota-backend-bytes", "0"], "must be a positive"),
    ],
)
def test_bad_input_writes_nothing(tmp_path, words, message, capsys):
    assert init(tmp_path / "new", "a=10.0.0.1", *words) in (1, 2)
    assert message in capsys.readouterr().err
    assert contents(tmp_path) == {}


def test_mistakes_in_a_later_run_change_nothing(site, capsys):
    before = contents(site.parent)
    for directory, words, message in (
        (site, ["a=10.0.0.9"], "has never started, move the directory aside"),
        (site, ["--use-new-ca"], "run --trust-new-ca first"),
        (site, ["d=10.0.0.4", "e=10.0.0.5"], "add and start d before you add e"),
        (site, ["--remove", "a", "--remove", "b", "--remove", "c"], "needs a member"),
        (site.parent, MEMBERS, "is not empty"),
        (site.parent / "typo", ["--renew"], "needs a member"),
        (site.parent / "a=10.0.0.1", ["b=10.0.0.2"], "must be a directory"),
    ):
        assert init(directory, *words) in (1, 2)
        assert message in capsys.readouterr().err
    assert contents(site.parent) == before


def test_a_concurrent_run_is_rejected(site, capsys):
    handle = os.open(site, os.O_RDONLY)
    system.try_lock(handle)
    assert init(site, "--renew") == 1
    os.close(handle)
    assert "another kvraft init" in capsys.readouterr().err


def test_a_full_disk_changes_nothing(site, monkeypatch):
    def sync_file(handle):
        if os.fstat(handle).st_size > 5000:  # the alert rules, which come last
            raise OSError(errno.ENOSPC, "No space left on device")

    (site / "prometheus/alerts.yml").unlink()
    before = contents(site.parent)
    monkeypatch.setattr(system, "sync_file", sync_file)
    assert init(site, "--renew") == init(site.parent / "new", *MEMBERS) == 1
    assert contents(site.parent) == before


def test_ctrl_c_waits_until_all_files_are_written(site, monkeypatch):
    monkeypatch.setattr(system, "sync_file", lambda _: signal.raise_signal(signal.SIGINT))
    assert init(site, "d=10.0.0.4") == 1
    monkeypatch.setattr(system, "sync_file", lambda _: None)
    assert changes(site, "d=10.0.0.4") == set()


@pytest.mark.parametrize("renames", range(6))
@pytest.mark.parametrize("is_new", [True, False])
def test_a_run_that_stops_between_renames_can_be_repeated(
    tmp_path, monkeypatch, capsys, is_new, renames
):
    site, words = tmp_path / "new", ["a=10.0.0.9"]
    if not is_new:
        assert init(site, "a=10.0.0.1") == 0
        words += ["--replace"]
    assert crash(monkeypatch, renames, site, *words) == 1
    assert init(site, *words) == 0
    assert "edited" not in capsys.readouterr().err
    assert changes(site) == set()
    assert (site / "root.password").exists()
    assert all(connect(site, "a", "10.0.0.9"))


@pytest.mark.ci
def test_members_bootstrap_only_together_and_only_until_that_is_confirmed(site, capsys):
    def bootstrap_settings(name):
        found = server_settings.parse([], settings(site, name))
        return found.initial_cluster_state, len(found.join)

    assert init(site, "--client", "web", "--renew") == 0  # possibly before the first start
    assert "--bootstrapped" in capsys.readouterr().out
    assert bootstrap_settings("a") == ("new", 3)
    assert init(site, "--bootstrapped") == init(site, "--replace", MEMBERS[1]) == 0
    assert init(site, "a=10.0.0.9") == 1
    printed = "".join(capsys.readouterr())
    assert [word for word in ("--bootstrapped", "delete", "restart") if word in printed] == []
    assert [bootstrap_settings(name) for name in "ab"] == [("existing", 3), ("existing", 0)]
    assert init(site, "--remove", "b", "--remove", "c") == 0
    assert bootstrap_settings("a") == ("existing", 0)  # it could only join itself


@pytest.mark.ci
def test_bootstrapped_fails_until_an_edited_file_has_its_setting(site, capsys):
    path = site / "a/kvraft.env"
    path.write_text(path.read_text() + "ETCD_WAL_RETENTION=24h\n")
    assert init(site, "--bootstrapped") == 1
    assert f"STATE=existing in {path}\n" in capsys.readouterr().err
    path.write_text(path.read_text().replace("STATE=new", 'STATE="existing"'))
    assert init(site, "--bootstrapped") == 0


@pytest.mark.ci
def test_a_wildcard_is_certified(site, capsys):
    assert init(site, "--san", "*.kv.example.com") == 0
    assert all(connect(site, "a", "east.kv.example.com"))
    assert changes(site) == set()
    assert capsys.readouterr().err == ""
    assert init(site, "--san", "*.svc") == 0
    assert "OpenSSL ignore *.svc" in capsys.readouterr().err


@pytest.mark.ci
def test_further_names_are_certified_for_one_member_or_for_all_and_later_ones(site):
    changed = changes(site, "--san", "a=192.0.2.1")
    assert changed == {"a/tls/peer.pem", "a/tls/server.pem", "ca/cluster.json"}
    assert changes(site, "--san", "a=192.0.2.1") == set()
    assert init(site, "--san", "LB.example.com") == init(site, "d=10.0.0.4") == 0
    for name, host in (("a", "192.0.2.1"), ("a", HOSTS["a"]), ("d", "lb.example.com")):
        assert all(connect(site, name, host))
    assert init(site, "--drop-san", "lb.example.com") == 0
    for name, host in (("b", "192.0.2.1"), ("d", "lb.example.com")):
        with pytest.raises(ssl.SSLCertVerificationError):
            connect(site, name, host)


@pytest.mark.ci
def test_a_name_is_certified_after_a_crash(site, monkeypatch):
    assert crash(monkeypatch, 1, site, "--san", "lb.example.com") == 1
    assert init(site, "--san", "lb.example.com") == 0
    assert all(connect(site, "c", "lb.example.com"))


def test_keys_are_in_pkcs8(site):
    headers = {path.read_text().splitlines()[0] for path in site.rglob("*.key")}
    assert headers == {"-----BEGIN PRIVATE KEY-----"}


@pytest.mark.ci
def test_a_run_reports_dates_directories_and_risks(site, capsys):
    assert init(site, "--renew", "--days", "1825") == 0
    assert capsys.readouterr().err == ""
    (site / "a/tls/peer.key").chmod(0o644)
    assert init(site, "--client", "web") == 0
    out, err = capsys.readouterr()
    end = x509.load_pem_x509_certificate((site / "clients/web/client.pem").read_bytes())
    assert f"valid until {end.not_valid_after_utc:%F}: clients/web\n" in out
    copies = [line for line in out.splitlines() if line.startswith("copy")]
    assert copies == [f"copy {site}/clients/web to its application"]
    assert "clients/web expires on" in err
    assert f"other users may read {site}/a/tls/peer.key;" in err
    assert init(site, "--enable-v3") == 0
    out = capsys.readouterr().out
    assert f"run {site}/push.sh --restart" in out
    assert "kvraftctl auth setup" in out


# --- the operator's settings ----------------------------------------------------------------


@pytest.mark.ci
def test_own_settings_override_the_generated_ones_and_survive_changes(site, capsys):
    own = {"local.env": b"\xef\xbb\xbfETCD_UI=edit\r\nETCD_QUOTA_BACKEND_BYTES=7"}
    own["c/local.env"] = b"ETCD_UI=off\n"
    for path, data in own.items():
        (site / path).write_bytes(data)
    assert changes(site) == {"ca/cluster.json", *(f"{name}/kvraft.env" for name in HOSTS)}
    assert "push.sh --restart" in capsys.readouterr().out
    assert init(site, "--replace", "c=10.0.0.9", "--bootstrapped") == 0
    out, err = capsys.readouterr()
    assert (err, "--restart" in out, "push.sh --start c\n" in out) == ("", False, True)
    assert [settings(site, name)["ETCD_UI"] for name in "ac"] == ["edit", "off"]
    assert settings(site, "c")["ETCD_QUOTA_BACKEND_BYTES"] == "7"
    assert "10.0.0.9" in settings(site, "c")["ETCD_INITIAL_ADVERTISE_PEER_URLS"]
    assert {path: (site / path).read_bytes() for path in own} == own
    assert init(site, "--replace", "c=10.0.0.8", "--enable-v3") == 0
    out = capsys.readouterr().out
    assert out.index("push.sh --start c") < out.index("push.sh --restart")


@pytest.mark.ci
@pytest.mark.parametrize("line", ['Environment="ETCD_UI=off"', "EnvironmentFile=/etc/default/etcd"])
def test_a_line_from_a_systemd_unit_is_rejected(site, capsys, line):
    (site / "local.env").write_text(f"ENVIRONMENT=production\n{line}")
    assert init(site, "--renew") == 1
    assert "cannot use line 2 of local.env: Environment" in capsys.readouterr().err


@pytest.mark.ci
def test_own_settings_cannot_freeze_the_membership(site, capsys):
    (site / "a/kvraft.env").rename(site / "a/local.env")
    before = contents(site)
    assert (init(site), contents(site)) == (1, before)
    assert "cannot use a/local.env: kvraft init manages ETCD_NAME" in capsys.readouterr().err
    (site / "a/local.env").write_bytes(b"ETCD_MAX_WALS=7\rETCD_NAME=x\r")
    assert init(site) == 1
    assert "kvraft init manages ETCD_NAME" in capsys.readouterr().err


@pytest.mark.ci
@pytest.mark.parametrize(
    "line",
    [
        *("ETCD_UI=off".encode("utf-16"), b'ETCD_UI="off', b"export ETCD_NAME=x", b"ETCD_UI"),
        *(b"ETCD_WAL_DIR=/caf\xe9", b"ETCD_WAL_DIR=/wal\t# fast", b'ETCD_WAL_DIR="/wal" # fast'),
        *(b"ETCD_WAL_DIR=/wal\\", b"# this comment hides the next line \\"),
    ],
)
def test_own_settings_that_systemd_would_misread_are_rejected(site, capsys, line):
    (site / "local.env").write_bytes(b"\n; caf\xe9\nETCD_CORS = 'a #b'\nEMPTY=\n" + line)
    before = contents(site)
    assert (init(site), contents(site)) == (1, before)
    assert "cannot use line 5 of local.env" in capsys.readouterr().err


@pytest.mark.ci
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ETCD_QUOTA_BACKEND_BYTES=1GB", "ignoring ETCD_QUOTA_BACKEND_BYTES"),
        ("ETCD_AUTO_COMPACTION_RETENTION=soon", "ignoring ETCD_AUTO_COMPACTION_RETENTION"),
        ("ETCD_HEARTBEAT_INTERVAL=900", "at least as 5 times"),
        ("ETCD_WAL_RETENSION=24h", "unrecognized environment variable ETCD_WAL_RETENSION"),
        ("ETCD_LOG_PACKAGE_LEVELS=raft", "couldn't parse log level"),
    ],
)
def test_own_settings_that_the_server_would_reject_or_ignore_are_rejected(
    site, capsys, line, message
):
    (site / "b/local.env").write_text(line)
    before = contents(site)
    assert (init(site, "--enable-v3"), contents(site)) == (1, before)
    error = capsys.readouterr().err
    assert "b/local.env: " in error
    assert message in error


@pytest.mark.ci
def test_doubtful_settings_and_errors_in_an_edited_file_are_warnings(site, capsys):
    own = "ETCD_WAL_RETENTION=24\nETCD_QUOTA_BACKEND_BYTES=\nETCD_CONFIG_FILE=/etc/there.yml"
    (site / "a/local.env").write_text(own)
    (site / "b/kvraft.env").write_text("ETCD_UI=none")
    assert init(site, "--renew") == 0
    first, second, *_ = capsys.readouterr().err.splitlines()
    assert "warning: a/kvraft.env: --wal-retention is only 24 seconds" in first
    assert 'warning: b/kvraft.env: invalid value "none" for ETCD_UI' in second


@pytest.mark.ci
def test_a_new_address_fails_while_own_settings_have_the_old_one(site, capsys):
    (site / "a/local.env").write_text("ETCD_LISTEN_CLIENT_URLS=https://10.0.0.1:2379")
    assert init(site, "--replace", "a=10.0.0.1") == 0
    assert init(site, "--replace", "a=10.0.0.9") == init(site, "--replace", "a=10.0.0.9") == 1
    assert "https://10.0.0.1:2379 has the old address" in capsys.readouterr().err
    assert init(site, "--replace", "a=a.example.com", "--san", "a=10.0.0.1") == 0


@pytest.mark.ci
def test_a_new_address_fails_until_an_edited_file_has_it(site, capsys):
    path = site / "a/kvraft.env"
    path.write_text(path.read_text() + "ETCD_WAL_RETENTION=24h\n")
    assert init(site, "--replace", "a=10.0.0.9") == init(site, "--replace", "a=10.0.0.9") == 1
    assert f"{path} lacks the new address; move your own" in capsys.readouterr().err
    path.write_text(path.read_text().replace("10.0.0.1", "10.0.0.9"))
    assert init(site, "--replace", "a=10.0.0.9") == 0


# --- proxies and observers ------------------------------------------------------------------


def check_proxy(member, proxy):
    """The proxy of one directory uses its peer files for both ports of another's member."""
    ours, theirs = proxy / "edge/tls", member / "a/tls"
    for role, ca in (("peer", "members-ca.pem"), ("server", "clients-ca.pem")):
        cas = ours / "members-ca.pem", theirs / ca
        assert all(handshake(theirs / role, ours / "peer", *cas, HOSTS["a"]))


@pytest.mark.ci
@pytest.mark.parametrize(("flag", "mode"), [("--proxy", "on"), ("--observer", "observe")])
def test_a_proxy_is_certified_but_is_not_a_member(site, flag, mode):
    before = contents(site)
    changed = {path for path in changes(site, flag, "edge=10.0.0.4") if path[:5] != "edge/"}
    cas = {f"{name}/tls/clients-ca.pem" for name in HOSTS}
    lists = {"push.sh", "prometheus/prometheus.yml", "ca/cluster.json", "ca/proxies.json"}
    assert changed == lists | cas
    job = yaml.safe_load((site / "prometheus/prometheus.yml").read_text())["scrape_configs"][1]
    assert (job["job_name"], job["static_configs"]) == ("kvraft", [{"targets": ["10.0.0.4:2379"]}])
    found = server_settings.parse([], settings(site, "edge"))
    assert (found.proxy, sorted(found.initial_cluster)) == (mode, [*HOSTS])
    assert found.client_tls.client_cert_auth
    check_proxy(site, site)
    assert "edge/tls/peer.pem" in changes(site, "--renew")
    assert init(site, flag, "edge=10.0.0.5", "--san", "edge=lb.example.com") == 0
    for host in ("10.0.0.5", "lb.example.com"):
        assert all(connect(site, "edge", host))
    assert init(site, "--remove", "edge") == 0
    assert [path for path in (*cas, "push.sh") if contents(site)[path] != before[path]] == []


@pytest.mark.ci
@pytest.mark.parametrize("path", ["local.env", "edge/local.env"])
def test_an_observer_gets_no_peer_port(site, capsys, path):
    setting = "ETCD_LISTEN_PEER_URLS=https://0.0.0.0:2380"
    (site / "a/local.env").write_text(setting)
    assert init(site, "--observer", "edge=10.0.0.4") == 0
    (site / path).write_text(setting)
    before = contents(site)
    assert (init(site), contents(site)) == (1, before)
    assert "peer port would give all keys to any application" in capsys.readouterr().err


@pytest.mark.ci
@pytest.mark.parametrize("first", ["--trust-new-ca=members", "--trust-new-ca=clients"])
def test_a_proxy_stays_connected_while_a_ca_is_replaced(site, tmp_path, first):
    assert init(site, "--proxy", "edge=10.0.0.4") == 0
    for step in (first, "--use-new-ca", "--drop-old-ca"):
        before = shutil.copytree(site, tmp_path / step)
        assert init(site, step) == 0
        check_proxy(site, before)
        check_proxy(before, site)


@pytest.mark.ci
def test_a_proxy_fails_if_an_edited_ca_file_would_reject_it(site, capsys):
    path = site / "b/tls/clients-ca.pem"
    path.write_text(f"# mine\n{path.read_text()}")
    assert init(site, "--proxy", "edge=10.0.0.4") == 1
    assert f"add ca/members.pem to {path}" in capsys.readouterr().err


# --- the script that copies the files -------------------------------------------------------

LOGGER = """echo "${0##*/} $*" >>"$LOG"
case "${0##*/} $*" in $FAILING) exit 1 ;; esac
"""
# The machine's service is not active, its user is not root, and there is no Prometheus.
STAND_INS = dict.fromkeys(("rsync", "curl", "sudo", "sync"), LOGGER) | {
    "ssh": LOGGER + 'for command; do :; done; [ -z "$REMOTE" ] || sh -c "$command"',
    "systemctl": "exit 3",
    "id": '[ "$1" = -un ] && echo "${SSH_USER:-deploy}" || echo 1000',
    "grep": "exit 1",
    "sleep": "",
    # Each reading of the clock is later than the last by more than any timeout.
    "date": 'echo "$(wc -l <"$LOG")000"',
}


def push(site, *words, failing="nothing", script="push.sh", **variables):
    """Run `push.sh` with programs that only log their arguments."""
    tools, log = site.with_name("tools"), site.with_name("log")
    tools.mkdir(exist_ok=True)
    log.write_text("")
    for name, text in STAND_INS.items():
        (tools / name).write_text(f"#!/bin/sh\n{text}")
        (tools / name).chmod(0o755)
    env = {"PATH": f"{tools}:{os.defpath}", "LOG": str(log), "FAILING": failing} | variables
    command = [site / script, *words]
    done = subprocess.run(command, cwd="/", env=env, capture_output=True, text=True, check=False)
    return done, log.read_text().splitlines()


@pytest.mark.ci
def test_the_script_copies_to_each_machine_and_starts_only_on_request(site):
    assert init(site, "--observer", "edge=10.0.0.4") == 0
    done, calls = push(site)
    assert (done.returncode, done.stderr, len(done.stdout.splitlines())) == (0, "", 4)
    assert calls[3].endswith(" ./b/kvraft.env ./b/tls [2001:db8::2]:/etc/kvraft/")
    assert calls[4].endswith(" ./b/tls/. [2001:db8::2]:/etc/kvraft/tls/")
    assert " 2001:db8::2 if systemctl is-active" in calls[5]
    assert not [call for call in calls if "enable" in call]
    assert len([call for call in push(site, "--start")[1] if "systemctl enable" in call]) == 4
    for words in (["--help"], ["a", "typo"], ["--start", "--restart"]):
        done, calls = push(site, *words)
        assert (done.returncode, calls) == (2, [])


@pytest.mark.ci
def test_the_script_uses_sudo_and_restarts_a_member_that_waits_to_start(site):
    done, calls = push(site, "--start", "a", REMOTE="runs", RSYNC_RSH="ssh -i 'my key'")
    assert done.stdout == "updated a on 10.0.0.1\n"
    assert "--rsync-path=id kvraft >/dev/null && " in calls[0]
    assert calls[2].startswith("ssh -i my key 10.0.0.1 ")
    assert calls[-3:] == [
        "sudo -n systemctl restart --no-block kvraft",
        "sudo -n systemctl enable --quiet kvraft",
        "sync ",
    ]


@pytest.mark.ci
@pytest.mark.parametrize(("user", "uses_sudo"), [("deploy", True), ("kvraft", False)])
def test_a_writable_directory_replaces_sudo_only_for_the_members_user(site, user, uses_sudo):
    script = site / "push.sh"
    script.write_text(script.read_text().replace("/etc/kvraft", str(site.parent)))
    _, calls = push(site, "--start", "a", REMOTE="runs", SSH_USER=user)
    assert any(call.startswith("sudo") for call in calls) == uses_sudo


@pytest.mark.ci
def test_the_script_names_a_way_to_new_settings_while_no_member_is_ready(site):
    done, _ = push(site, "--restart", failing="curl*")
    assert f"run {site}/push.sh without options, and then" in done.stderr
    assert push(site, failing="curl*")[0].stdout.count("updated") == 3


@pytest.mark.ci
def test_a_dry_run_shows_the_settings_and_changes_nothing(site):
    done, (*copies, remote) = push(site, "--dry-run", "--restart", "b")
    assert (done.returncode, "updated" in done.stdout) == (0, False)
    assert "\n+ETCD_NAME=b\n" in done.stdout
    assert [" --dry-run " in copy for copy in copies] == [True, True]
    assert remote.endswith(" cat /etc/kvraft/kvraft.env")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("failing", "restarted", "message"),
    [
        ("nothing", 3, ""),
        ("curl*db.example.com:2379/readyz", 0, "cannot restart a until db.example.com is ready"),
        ("curl*10.0.0.1:2379/readyz", 1, "a on 10.0.0.1 failed"),
        ("ssh*2001:db8::2*", 2, "b on 2001:db8::2 failed"),
    ],
)
def test_a_rolling_restart_stops_at_a_member_that_is_not_ready(site, failing, restarted, message):
    done, calls = push(site, "--restart", failing=failing)
    assert (done.returncode, message in done.stderr) == (bool(message), True)
    assert "--noproxy * " in calls[0]
    programs = [call.split()[0] for call in calls if call[:4] != "curl"]
    assert programs == ["rsync", "rsync", "ssh"] * restarted


@pytest.mark.ci
@pytest.mark.parametrize("program", ["rsync", "ssh"])
def test_the_script_continues_after_a_failure_and_ends_with_what_it_missed(site, program):
    assert init(site, "d=10.0.0.4") == 0
    done, _ = push(site, failing=f"{program}*10.0.0.*")
    assert done.stdout == "updated b on 2001:db8::2\nupdated c on db.example.com\n"
    assert done.stderr.startswith("missed a on 10.0.0.1, d on 10.0.0.4; ")
    assert done.returncode == 1


def push_to_prometheus(site):
    """Return whether `push.sh` copies to `monitor` beside the site, and its stderr."""
    script = site / "push-here.sh"
    text = (site / "push.sh").read_text().replace("grep -qsFw", f"{shutil.which('grep')} -qsFw")
    script.write_text(text.replace("/etc/prometheus", str(site.with_name("monitor"))))
    script.chmod(0o755)
    done, calls = push(site, script=script.name)
    assert done.returncode == 0
    return any("prometheus/client.key" in call for call in calls), done.stderr


@pytest.mark.ci
@pytest.mark.skipif(not shutil.which("openssl", path=os.defpath), reason="openssl is missing")
def test_prometheus_gets_its_files_after_a_renewal_and_each_step_of_replacing_a_ca(site):
    steps = ("--use-new-ca", "--drop-old-ca")
    for step in ("--renew", "--retire=prometheus", *steps, "--retire-all", *steps):
        shutil.copytree(site / "prometheus", site.with_name("monitor"), dirs_exist_ok=True)
        assert init(site, step) == 0
        assert push_to_prometheus(site) == (True, "")


@pytest.mark.ci
@pytest.mark.parametrize("foreign", [["client.key"], ["client.key", "client.pem"]])
def test_another_key_of_prometheus_is_kept_even_beside_the_clusters_ca(site, foreign):
    other, monitor = site.with_name("other"), site.with_name("monitor")
    assert init(other, *MEMBERS) == 0
    shutil.copytree(site / "prometheus", monitor)
    for name in foreign:
        shutil.copy(other / "prometheus" / name, monitor)
    is_copied, errors = push_to_prometheus(site)
    assert not is_copied
    assert errors.startswith(f"skipped {monitor}: ")


@pytest.mark.ci
@pytest.mark.skipif(not shutil.which("rsync"), reason="rsync is not installed")
@pytest.mark.parametrize("is_linked", [False, True])
def test_the_tls_directory_is_created_or_stays_a_link(site, is_linked):
    machine, secrets = site.with_name("machine"), site.with_name("secrets")
    machine.mkdir()
    if is_linked:
        secrets.mkdir()
        (machine / "tls").symlink_to(secrets)
    # Repeat the script's calls with a local destination, and without the change of owner.
    for call in push(site, "a")[1][:2]:
        *words, to = re.sub(r"--rsync-path=.* --chown=\S+", "", call).split()
        subprocess.run(
            [*words, to.replace("10.0.0.1:/etc/kvraft", str(machine))], cwd=site, check=True
        )
    assert (machine / "tls").is_symlink() == is_linked
    assert stat.S_IMODE((machine / "tls").stat().st_mode) == 0o700
    for path in ("kvraft.env", "tls/peer.key"):
        assert (machine / path).read_bytes() == (site / "a" / path).read_bytes()


# --- replacing a CA -------------------------------------------------------------------------


def accepts(member, caller, stem):
    """Whether the member a of one directory and the key at `stem` of another accept each other."""
    role, ca = ("peer", "members-ca.pem") if stem.endswith("peer") else ("server", "clients-ca.pem")
    cas = (directory / "a/tls" / ca for directory in (caller, member))
    try:
        return all(handshake(member / "a/tls" / role, caller / stem, *cas, HOSTS["a"]))
    except ssl.SSLCertVerificationError:
        return False


def leak(site):
    """Copy the directory; the copy trusts every server, so that only a server can reject it."""
    leaked = shutil.copytree(site, site.with_name("leaked"))
    for ca in ("members", "clients"):
        (leaked / f"a/tls/{ca}-ca.pem").unlink()
        (leaked / f"a/tls/{ca}-ca.pem").symlink_to(site / f"a/tls/{ca}-ca.pem")
    return leaked


@pytest.mark.ci
@pytest.mark.parametrize(("ca", "other"), [("members", "clients"), ("clients", "members")])
def test_each_step_works_with_the_files_of_the_previous_one(site, tmp_path, ca, other):
    first = contents(site)
    for step in (["--trust-new-ca", ca], ["--use-new-ca"], ["--drop-old-ca"]):
        before = shutil.copytree(site, tmp_path / step[0])
        assert init(site, *step) == 0
        assert changes(site, *step) == set()
        for stem in ("b/tls/peer", "admin/client"):
            assert accepts(site, before, stem)
            assert accepts(before, site, stem)
    last = contents(site)
    assert last.keys() == first.keys()
    assert first[f"ca/{ca}.pem"] != last[f"ca/{ca}.pem"] == last[f"a/tls/{ca}-ca.pem"]
    assert first[f"ca/{other}.pem"] == last[f"a/tls/{other}-ca.pem"]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("words", "stems"),
    [
        (["root", "--client", "root"], ["clients/root/client"]),
        (["admin"], ["admin/client"]),
        (["b"], ["b/tls/peer", "b/tls/server"]),
    ],
)
def test_a_retired_key_is_replaced_and_rejected(site, words, stems):
    leaked = leak(site)
    assert init(site, "--retire", *words) == init(site, "--use-new-ca") == 0
    assert all(accepts(site, leaked, stem) for stem in stems)
    assert init(site, "--drop-old-ca") == 0
    for stem in stems:
        assert (site / f"{stem}.key").read_bytes() != (leaked / f"{stem}.key").read_bytes()
        assert (accepts(site, site, stem), accepts(site, leaked, stem)) == (True, False)


@pytest.mark.ci
@pytest.mark.parametrize("earlier", ["--renew", "--trust-new-ca=members"])
def test_retiring_all_keys_leaves_none_of_a_leaked_directory(site, earlier):
    assert init(site, earlier, "--proxy", "edge=10.0.0.4", "--remove", "c") == 0
    leaked = leak(site)
    keys = {path.read_bytes() for path in leaked.rglob("*.key")}
    for step in ("--retire-all", "--use-new-ca", "--drop-old-ca", MEMBERS[2]):
        assert init(site, step) == 0
    assert keys.isdisjoint(path.read_bytes() for path in site.rglob("*.key"))
    for stem in ("b/tls/peer", "c/tls/peer", "edge/tls/peer", "clients/root/client"):
        assert (accepts(site, site, stem), accepts(site, leaked, stem)) == (True, False)


@pytest.mark.ci
def test_replacing_a_ca_reports_that_it_keeps_the_keys(site, capsys):
    assert init(site, "--trust-new-ca=members", "--trust-new-ca=clients") == 0
    assert "keep their keys; after a leak, use --retire" in capsys.readouterr().out


@pytest.mark.ci
@pytest.mark.parametrize(("name", "is_client"), [("clients/b", True), ("b/", False)])
def test_a_name_of_both_a_member_and_a_client_must_be_qualified(site, capsys, name, is_client):
    assert init(site, "--client", "b") == 0
    before = contents(site)
    assert (init(site, "--retire", "b"), contents(site)) == (1, before)
    assert name in capsys.readouterr().err
    assert init(site, "--retire", name) == 0
    kept = [contents(site).get(k) == before[k] for k in ("b/tls/peer.key", "clients/b/client.key")]
    assert kept == [is_client, not is_client]


@pytest.mark.ci
def test_a_retired_client_is_not_certified_again(site):
    before = (site / "clients/root/client.pem").read_bytes()
    for step in ("--retire=root", "--retire=root", "--use-new-ca", "--drop-old-ca", "--renew"):
        assert init(site, step) == 0
    assert (site / "clients/root/client.pem").read_bytes() == before
    assert not (site / "clients/root/client.key").exists()


@pytest.mark.ci
def test_steps_out_of_order_change_nothing(site, capsys):
    for step, wrong, message in (
        ("--trust-new-ca=clients", "--drop-old-ca", "run --use-new-ca"),
        ("--use-new-ca", "--retire=admin", "finish with --drop-old-ca"),
        ("--use-new-ca", "--retire-all", "--drop-old-ca, and then repeat"),
        ("--trust-new-ca=clients", "--trust-new-ca=members", "finish with --drop-old-ca"),
    ):
        assert init(site, step) == 0
        before = contents(site)
        assert init(site, wrong) == 1
        assert message in capsys.readouterr().err
        assert contents(site) == before


@pytest.mark.ci
@pytest.mark.parametrize("renames", range(7))
def test_an_interrupted_step_blocks_the_next_until_it_is_repeated(site, monkeypatch, renames):
    leaked = leak(site)
    steps = ["--retire=admin", "--use-new-ca", "--drop-old-ca"]
    for step, following in zip(steps, [*steps[1:], None], strict=True):
        assert crash(monkeypatch, renames, site, step) == 1
        assert following is None or init(site, following) == 1
        assert init(site, step) == 0
    assert changes(site) == set()
    assert (site / "admin/client.key").read_bytes() != (leaked / "admin/client.key").read_bytes()
    assert [accepts(site, one, "admin/client") for one in (site, leaked)] == [True, False]


@pytest.mark.ci
def test_an_edited_ca_file_blocks_each_step_until_it_is_right(site, capsys):
    path = site / "b/tls/clients-ca.pem"
    path.write_text(f"# mine\n{path.read_text()}")
    assert (init(site, "--retire", "root"), init(site, "--use-new-ca")) == (0, 1)
    assert "b/tls/clients-ca.pem lacks ca/clients-new.pem" in capsys.readouterr().err
    new = (site / "ca/clients-new.pem").read_text()
    path.write_text(path.read_text() + new)
    assert (init(site, "--use-new-ca"), init(site, "--drop-old-ca")) == (0, 1)
    assert "remove it from the edited file b/tls/clients-ca.pem" in capsys.readouterr().err
    path.write_text(f"# mine\n{new}")
    assert init(site, "--drop-old-ca") == 0
