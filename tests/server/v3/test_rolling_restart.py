"""A rolling restart fails no call of a client that knows all endpoints; its streams resume."""

import os
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from jepsen_like.cluster.members import KVRAFT, Cluster, call, wait_until
from kvraft.core.mvcc import messages as mvcc
from kvraft.lib import protobuf
from tests.support.grpcio_stub import OPTIONS, Stub
from tests.support.loops import TIMEOUT_S

GOPATH = "/usr/share/gocode"
pytestmark = pytest.mark.slow

# Short delays, so that calls also reach a member that has not caught up yet.
BALANCING = [
    ("grpc.lb_policy_name", "round_robin"),
    *((f"grpc.{kind}_reconnect_backoff_ms", 100) for kind in ("initial", "max")),
]


@pytest.fixture
def cluster(tmp_path):
    with Cluster((*KVRAFT, "--enable-v3"), 3, tmp_path) as cluster:
        cluster.start()
        cluster.addresses = [one.client_url.partition("//")[2] for one in cluster.members]
        yield cluster


def wait_for_writes(member):
    def revision():
        response = call(member.client_url, "POST", "/v3/kv/range", document={"key": "aw=="})
        return int(response.body["header"]["revision"])

    first = wait_until("it serves v3", revision)
    wait_until("the client writes", lambda: revision() > first + 500)


def restart_all(cluster):
    """Each member in turn, then three times the leader."""
    wait_for_writes(cluster.leader())
    for member in (*cluster.members, None, None, None):
        member = member or cluster.leader()
        member.terminate()
        member.start()
        wait_for_writes(member)


def test_grpcio_client_survives_a_rolling_restart(cluster):
    stub, stopped = Stub(cluster.members[0].client_url), threading.Event()
    stub.channel.close()
    stub.channel = grpc.insecure_channel("ipv4:" + ",".join(cluster.addresses), OPTIONS + BALANCING)

    def write():
        puts = 0
        while not stopped.is_set():
            revision = stub.put(b"k").header.revision
            assert stub.get(b"k").kvs[0].mod_revision >= revision
            puts += 1
        return puts

    def watch():
        """grpcio does not resume streams itself. Returns the versions before the last put."""
        method, versions = stub.channel.stream_stream("/etcdserverpb.Watch/Watch"), []
        while True:
            create = mvcc.WatchCreateRequest(b"k", start_revision=len(versions) + 2)
            try:
                for data in method(iter([protobuf.encode(mvcc.WatchRequest(create))])):
                    for event in protobuf.decode(mvcc.WatchResponse, data, 1 << 20).events:
                        if event.kv.value:
                            return versions
                        versions.append(event.kv.version)
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.UNAVAILABLE:
                    raise

    with ThreadPoolExecutor(9) as threads, stub:
        watcher, writers = threads.submit(watch), [threads.submit(write) for _ in range(8)]
        try:
            restart_all(cluster)
        finally:
            stopped.set()
            puts = sum(writer.result() for writer in writers)
        stub.put(b"k", b"last")
        assert watcher.result(TIMEOUT_S) == list(range(1, puts + 1))


@pytest.mark.slow
@pytest.mark.skipif(
    not (shutil.which("go") and Path(GOPATH, "src/go.etcd.io/etcd/clientv3").exists()),
    reason="needs Go and clientv3 (Debian: apt-get install golang-go golang-etcd-server-dev)",
)
@pytest.mark.timeout(300)
def test_clientv3_survives_a_rolling_restart(cluster, tmp_path):
    source, program = Path(__file__).with_name("rolling_client.go"), tmp_path / "client"
    environment = {**os.environ, "GOPATH": GOPATH, "GO111MODULE": "off"}
    subprocess.run(["go", "build", "-o", program, source], env=environment, check=True)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([program, *cluster.addresses], **pipes) as client:
        restart_all(cluster)
        assert (client.communicate()[0], client.returncode) == (b"", 0)
