"""Test servers are unaffected by patches, frozen clocks and forks, and never outlive their user."""

import asyncio
import enum
import gc
import logging
import multiprocessing
import os
import pickle
import socket
import subprocess
import sys
from contextlib import ExitStack
from datetime import timedelta
from unittest import mock

import freezegun
import pytest

from jepsen_like.cluster.members import wait_until
from kvraft.client.errors import ReadFailed
from kvraft.errors import Locked
from kvraft.lib import system
from kvraft.testing import Cluster, NoLeader, Server, remote

pytestmark = [pytest.mark.ci, pytest.mark.timeout(120)]


def is_refused(port):
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) != 0


def run_script(source):
    """Return the output, once every process that has the script's standard error has exited."""
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", source], capture_output=True, text=True, check=False
    )
    assert done.stderr == ""
    return done.stdout.split()


# --- clocks and other patches -------------------------------------------------------------


@pytest.mark.parametrize("date", ["1999-01-01", "2099-01-01"])
@pytest.mark.parametrize("tick", [False, True])
def test_freezing_time_beside_a_running_server_expires_no_key(kvraft_server, date, tick):
    client = kvraft_server.client(timeout_s=60)
    client.set("/a", "1", ttl=600)
    with freezegun.freeze_time(date, tick=tick) as clock:
        client.set("/b", "1", ttl=600)
        clock.tick(timedelta(days=1))
        client.set("/c", "1")
    assert len(client.get("/", quorum=True).node.nodes) == 3
    kvraft_server.advance(600)
    assert len(client.get("/", quorum=True).node.nodes) == 1


@freezegun.freeze_time("2020-01-01")
def test_cluster_starts_and_fails_over_while_time_is_frozen(kvraft_cluster):
    cluster = kvraft_cluster(3, enable_v3=True)
    cluster.client(timeout_s=60).set("/a", "1", ttl=600)
    paused = cluster.pause()
    assert cluster.wait_leader() != paused
    cluster.resume()
    cluster.kill_leader()
    assert cluster.client(timeout_s=60).get("/a", quorum=True).value == "1"


def test_blocking_client_times_out_even_if_imported_while_time_is_frozen():
    script = """if True:
        import time
        time.monotonic = lambda: 0.0
        from kvraft.client.errors import ReadFailed
        from kvraft.testing import Server
        with Server() as server:
            server.pause()
            try:
                server.client(timeout_s=0.05).get("/")
            except ReadFailed as error:
                print(type(error).__name__)
    """
    assert run_script(script) == [ReadFailed.__name__]


def test_operations_work_while_standard_functions_are_broken(tmp_path, monkeypatch):
    names = """time.time time.time_ns time.monotonic time.monotonic_ns time.sleep asyncio.sleep
        socket.socket socket.socketpair socket.getaddrinfo os.urandom random.random random.Random
        uuid.uuid4 builtins.open subprocess.Popen"""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(remote, "_hosts", [])  # so the process also starts under the patches
    with ExitStack() as patches:
        patches.enter_context(mock.patch.dict(os.environ, PYTHONHOME="/nowhere", clear=True))
        for name in names.split():
            patches.enter_context(mock.patch(name, side_effect=AssertionError(name)))
        with Cluster(3, data_dir=None if system.WINDOWS else "data", enable_v3=True) as cluster:
            killed = cluster.kill_leader()
            leader = cluster.wait_leader()
            cluster.restart(killed)
            cluster.advance(60)
    remote.running_host().stop()
    assert leader != killed
    assert (tmp_path / "data" / "m1").is_dir() != system.WINDOWS


def test_calls_let_other_greenlets_run_under_gevent():
    pytest.importorskip("gevent")
    script = """if True:
        from gevent import monkey, spawn
        monkey.patch_all()
        from kvraft.testing import Cluster
        with Cluster(1) as cluster:
            cluster.kill("m1")
            spawn(cluster.restart, "m1")
            print(cluster.wait_leader(60))
    """
    assert run_script(script) == ["m1"]


# --- forks --------------------------------------------------------------------------------


@pytest.mark.unix
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_kill_and_restart_work_while_a_forked_child_is_alive(kvraft_server):
    context = multiprocessing.get_context("fork")
    restarted = context.Event()

    def work():
        restarted.wait()
        kvraft_server.client(timeout_s=60).set("/child", "1")
        with pytest.raises(RuntimeError, match="a fork can only be its client"):
            kvraft_server.kill()
        kvraft_server.close()  # does not stop the parent's server
        with Server() as own:
            own.advance(1)

    child = context.Process(target=work, daemon=True)
    child.start()
    kvraft_server.kill()
    assert is_refused(kvraft_server.port)
    kvraft_server.restart()
    restarted.set()
    child.join()
    assert child.exitcode == 0
    assert kvraft_server.client(timeout_s=60).get("/child").value == "1"
    kvraft_server.advance(1)


# --- the servers' process -----------------------------------------------------------------


def test_servers_exit_when_the_test_process_dies():
    script = """if True:
        import os
        from kvraft.testing import Server
        server = Server(tls=True)
        print(server.ca_file, flush=True)
        os._exit(1)
    """
    ca_file = " ".join(run_script(script))
    assert ca_file.endswith("ca.crt")
    assert not os.path.exists(ca_file)


@pytest.mark.unix
def test_forked_child_does_not_keep_the_servers_of_a_dead_parent_alive():
    script = """if True:
        import os, socket, warnings
        from kvraft.testing import Server
        warnings.simplefilter("ignore", DeprecationWarning)
        server = Server()
        connection = socket.create_connection((server.host, server.port))
        if os.fork() == 0:
            try:
                connection.recv(1)
            finally:
                print("closed", flush=True)
                os._exit(0)
        os.kill(os.getpid(), 9)
    """
    assert run_script(script) == ["closed"]


def test_server_is_usable_in_an_earlier_atexit_handler():
    script = """if True:
        import atexit
        atexit.register(lambda: print(server.cluster.wait_leader()))
        from kvraft.testing import Server
        server = Server()
    """
    assert run_script(script) == ["m1"]


def test_death_of_the_servers_process_is_reported_and_the_next_server_starts(monkeypatch):
    monkeypatch.setattr(remote, "_hosts", [])
    with Server() as server:
        process = remote.running_host()._process
        process.kill()
        process.wait()
        with pytest.raises(remote.HostExited, match="has exited"):
            server.advance(1)
    with Server() as server:
        assert server.cluster.leader == "m1"
    remote.running_host().stop()


@pytest.mark.unix
def test_garbage_collected_server_releases_its_directory(tmp_path):
    server = Server(data_dir=tmp_path)
    with pytest.raises(Locked):
        Server(data_dir=tmp_path)
    server.shared_client.set("/a", "1")
    del server
    gc.collect()
    with Server(data_dir=tmp_path) as server:
        assert server.client(timeout_s=60).get("/a").value == "1"


def test_server_logs_reach_caplog(kvraft_cluster, caplog):
    caplog.set_level(logging.INFO, "kvraft")
    kvraft_cluster(1)
    wait_until("the election is logged", lambda: "leader" in caplog.text)


def test_close_ends_a_call_that_is_waiting():
    async def scenario():
        with Cluster(1) as cluster:
            cluster.kill("m1")
            with pytest.raises(NoLeader):
                await cluster.aio.wait_leader(0.01)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(cluster.aio.wait_leader(600), 0.01)
            waiting = asyncio.ensure_future(cluster.aio.wait_leader(600))
            await asyncio.sleep(0)
        with pytest.raises(RuntimeError, match="closed"):
            await waiting

    asyncio.run(scenario())


def test_arguments_need_not_be_picklable(kvraft_cluster):
    names = enum.StrEnum("Names", ["m1", "m2"])
    cluster = kvraft_cluster(3)
    assert cluster.partition(name for name in names) == (("m1", "m2"), ("m3",))
    assert cluster.status(name=names.m1).name == "m1"
    with pytest.raises(TypeError, match="pass its URL"):
        pickle.dumps(cluster)


def test_server_starts_although_sitecustomize_prints(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text("print('hello', end=' ', flush=True)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    source = """
from kvraft.testing import Server
with Server() as server:
    print(server.client().set("/key", "value").value)
"""
    assert run_script(source) == ["hello", "value"]
