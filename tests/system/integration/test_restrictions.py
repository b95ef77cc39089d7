"""The programs on a locked-down host, as a user without a name; confd has its own such tests."""

import json
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from jepsen_like.cluster.members import KVRAFT, Member, free_ports, raise_file_limit, wait_until
from tests.layers.fleet.fleets import write_script
from tests.support import restrictions
from tests.support.restrictions import OPEN_FILES, restricted
from tests.system.integration.discovery import SERVICE, Service
from tests.system.integration.support import TIMEOUT_FLAGS, run

pytestmark = [
    pytest.mark.linux,
    pytest.mark.skipif(bool(restrictions.missing()), reason=restrictions.missing()),
]

KVRAFTCTL = (sys.executable, "-m", "kvraft_cli.main")
FLEETD = (sys.executable, "-m", "kvraft.layers.fleet")
FLEETCTL = (sys.executable, "-m", "kvraft.layers.fleet.ctl")
MANY = OPEN_FILES + 100
READ_ONLY_ADVICE = "file system; make this path writable, or choose another"
NO_TMPDIR = "No usable temporary directory found in"


def output(*command, writable=(), status=0):
    done = run(*restricted(*command, writable=writable, unknown_user=True))
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def restrict(server: Member) -> None:
    """Let a server write only to its data directory."""
    server.data_dir.mkdir()
    server.prefix = (*restricted(writable=[server.data_dir], unknown_user=True), *server.prefix)


@pytest.fixture
def store(one):
    restrict(one)
    one.extra_flags = ("--enable-v3",)
    one.start()
    one.wait_ready()
    return one


@pytest.fixture
def many_files():
    if raise_file_limit() < 4 * OPEN_FILES:
        pytest.skip("the hard limit of open files is too low")


def test_commands_write_only_to_the_paths_that_they_are_given(store, tmp_path):
    out = tmp_path / "out"
    out.mkdir()
    kvraftctl = (*KVRAFTCTL, *TIMEOUT_FLAGS, "--endpoints", store.client_url)
    output(*kvraftctl, "set", "/a", "1")
    for command in (
        (*kvraftctl, "export", "-o", out / "keys"),
        (*KVRAFT, "backup", "--endpoint", store.client_url, "--out", out / "backup"),
        (*KVRAFT, "restore", out / "backup", "--data-dir", out / "data"),
        (*KVRAFT, "init", out / "cluster", "a=127.0.0.1"),
    ):
        output(*command, writable=[out])
    for command in (
        (*kvraftctl, "import-json", "--to", "/copy", out / "keys"),
        (*KVRAFT, "verify", out / "backup"),
        (*KVRAFT, "log", store.data_dir),
        (*KVRAFT, "dev", "--json", "--nodes=1", "--client-port=0"),
    ):
        output(*command)
    assert output(*kvraftctl, "lock", "/lock", "--", "sh", "-c", "ulimit -Sn") == f"{OPEN_FILES}\n"


def test_read_only_path_is_reported_with_the_fix(store, new_cluster, tmp_path):
    path = tmp_path / "new"
    for command in (
        new_cluster(1).members[0].arguments(),
        (*KVRAFT, "force-new-cluster", "--data-dir", store.data_dir),
        (*KVRAFT, "init", path, "a=127.0.0.1"),
        (*KVRAFT, "backup", "--endpoint", store.client_url, "--out", path),
        (*KVRAFT, "dev", "--json", "--client-port=0", "--data-dir", path),
    ):
        assert READ_ONLY_ADVICE in output(*command, status=1)


def test_discovery_service_writes_only_to_its_data_directory(lab, tmp_path):
    service = Service(SERVICE, "discovery", tmp_path)
    restrict(service)
    service.command += ("--embedded", str(service.data_dir))
    lab.processes.append(service)
    service.start()
    service.wait_ready()
    assert service.new(3)


def test_bench_and_member_exceed_the_soft_limit(store, many_files):
    bench = ("bench", "--kinds=watch", f"--connections={MANY}", "--seconds=0.1", "--keys=1")
    done = run(*restricted(*KVRAFTCTL, "--endpoints", store.client_url, *bench, "--json"))
    assert done.stdout, done.stderr
    assert json.loads(done.stdout)["results"][0]["number"] >= MANY


# --- the library ------------------------------------------------------------------------

_WATCHES = f"""
import asyncio, logging, sys, kvraft

async def main():
    logged = asyncio.Event()
    logging.getLogger("kvraft.client").addFilter(lambda record: logged.set() or True)
    async with kvraft.Client(sys.argv[1]) as client:
        async def watch(key):
            async with client.watch(key, after_index=1) as events:
                await anext(events)
        watches = [asyncio.create_task(watch(f"/{{number}}")) for number in range({MANY})]
        await logged.wait()
        for each in watches:
            each.cancel()
        await asyncio.wait(watches)

asyncio.run(main())
"""

# Each loop iteration finds the kernel's queue of connections full.
_FLOODED_NODE = """
import asyncio, os, sys, kvraft

async def main():
    async with kvraft.Node(client_url=sys.argv[1]):
        print(flush=True)
        while sys.stdin.readline():
            await asyncio.sleep(0)
            os.close(os.open(os.devnull, os.O_RDONLY))
            print(flush=True)

asyncio.run(main())
"""


def test_watches_beyond_the_limit_are_logged_once(store):
    logged = output(sys.executable, "-c", _WATCHES, store.client_url)
    assert logged.count("cannot open a watch: too many open files") == 1


def test_flood_of_clients_leaves_descriptors_to_the_application_of_a_node(many_files):
    address = ("127.0.0.1", free_ports(1)[0])
    command = restricted(sys.executable, "-c", _FLOODED_NODE, "http://{}:{}".format(*address))
    pipe = subprocess.PIPE
    with ExitStack() as stack:
        node = stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0))
        for _ in range(20):
            assert node.stdout.readline()
            for _ in range(120):
                client = stack.enter_context(socket.socket())
                client.setblocking(False)
                client.connect_ex(address)
            node.stdin.write(b"\n")
        assert node.stdout.readline()


def test_test_server_needs_a_temporary_directory_only_for_tls():
    program = "from kvraft.testing import Server\nwith Server(tls={}): pass"
    output(sys.executable, "-c", program.format(False))
    assert NO_TMPDIR in output(sys.executable, "-c", program.format(True), status=1)


# --- fleet ------------------------------------------------------------------------------


@pytest.fixture
def start_fleetd(store, tmp_path):
    """Starts a daemon that can write to these paths; returns fleetctl's command for it."""
    with ExitStack() as stack:

        def start(*writable):
            api = f"http://127.0.0.1:{free_ports(1)[0]}"
            flags = (
                *("-machine-id=aaaaaaaa", "-public-ip=127.0.0.1", "-unit-backend=process"),
                *(f"-units-directory={tmp_path}/units", f"-api-listen={api}"),
                f"-etcd-servers={store.client_url}",
            )
            log = stack.enter_context((tmp_path / "fleetd.log").open("w"))
            command = restricted(*FLEETD, *flags, writable=writable, unknown_user=True)
            daemon = stack.enter_context(subprocess.Popen(command, stderr=log))
            stack.callback(daemon.terminate)
            wait_until("fleetd is registered", lambda: "registered" in Path(log.name).read_text())
            return (*FLEETCTL, "--endpoint", api)

        yield start


def test_units_keep_the_soft_limit_of_fleetd(start_fleetd, tmp_path):
    (units := tmp_path / "units").mkdir()
    unit = tmp_path / "limit.service"
    unit.write_text('[Service]\nType=oneshot\nExecStart=/bin/sh -c "echo limit $(ulimit -Sn)"\n')
    fleetctl = start_fleetd(units)
    assert f"limit {OPEN_FILES}\n" in output(*fleetctl, "run", unit)


def test_fleetd_reports_a_read_only_units_directory_at_its_start(start_fleetd, tmp_path):
    start_fleetd()
    assert "set -units-directory" in (tmp_path / "fleetd.log").read_text()


@pytest.fixture
def tunnel(tmp_path, monkeypatch):
    """fleetctl's command for a tunnel whose ssh fails."""
    write_script(tmp_path / "ssh", "#!/bin/sh\nexit 255\n")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return (*FLEETCTL, "--tunnel=gate")


def test_tunnel_needs_a_temporary_directory_only_for_the_api(tunnel):
    assert "cannot connect to gate" in output(*tunnel, "--driver=etcd", "list-units", status=1)
    assert NO_TMPDIR in output(*tunnel, "list-units", status=1)


def test_fleetctl_without_a_home_creates_no_directory_named_tilde(tunnel, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    output(*tunnel, "list-units", writable=[tmp_path], status=1)
    assert not (tmp_path / "~").exists()
