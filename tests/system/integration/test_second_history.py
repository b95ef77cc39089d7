"""A majority starts on empty or older disks, and must not overwrite the remaining members."""

import asyncio
import shutil
import signal
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest

import kvraft
from jepsen_like.campaign.checks import HISTORY_MISMATCH
from jepsen_like.cluster.members import free_ports, wait_until
from tests.server.transport.authority import Authority
from tests.support.loops import until
from tests.system.integration.support import log_of, put, run_member, secure, wait_for_log

pytestmark = pytest.mark.timeout(120)


def start_all(members):
    for member in members:
        member.start()
    for member in members:
        wait_until(f"{member.name} is healthy", partial(is_healthy, member))


def is_healthy(member):
    return member.call("GET", "/health").status == 200


def write(members, history, count):
    """Write through each member, so that each has saved a recent commit index."""
    for number in range(count):
        put(members[number % len(members)], f"{history}/{number}", "v")


def counts(member):
    root = member.call("GET", "/v2/keys/?recursive=true&quorum=true").body["node"]
    return {node["key"]: len(node["nodes"]) for node in root["nodes"]}


def assert_isolated(member):
    def says_why():
        response = member.call("GET", "/health")
        return response.status == 503 and "Either side may have the only copy" in str(response.body)

    wait_until(f"{member.name} reports the mismatch", says_why)
    wait_for_log(member, HISTORY_MISMATCH)
    wait_until(
        "the alert fires", lambda: b"\nkvraft_has_leader 0\n" in member.call("GET", "/metrics").body
    )
    for path in ("/v2/keys/", "/v2/members"):
        with pytest.raises(ConnectionError):
            member.call("GET", path)


def unmount(directory):
    directory.rename(directory.with_suffix(".disk"))


def mount(directory):
    shutil.rmtree(directory)
    directory.with_suffix(".disk").rename(directory)


@pytest.mark.parametrize(
    ("size", "has_images", "has_tls"),
    [(3, False, False), (3, True, True), (5, True, False)],
    ids=["empty", "images-tls", "images-five"],
)
def test_survivors_stay_apart_until_the_disks_return(
    new_cluster, tmp_path, size, has_images, has_tls
):
    cluster = new_cluster(size)
    members = cluster.members
    survivors, majority = members[: size // 2], members[size // 2 :]
    if has_tls:
        secure(cluster, ca := Authority(tmp_path), [ca] * size)
    for member in majority:
        member.extra_flags += ("--snapshot-count=20",)
    start_all(members)
    if has_images:
        cluster.kill()
        for member in majority:
            shutil.copytree(member.data_dir, member.data_dir.with_suffix(".image"))
        start_all(members)
    write(members, "old", 40)
    cluster.kill()
    assert not any(HISTORY_MISMATCH in log_of(member) for member in members)

    for member in majority:
        unmount(member.data_dir)
        if has_images:
            member.data_dir.with_suffix(".image").rename(member.data_dir)
    start_all(majority)
    write(majority, "new", 90)
    for member in survivors:
        member.start()
    for member in survivors:
        assert_isolated(member)
    for member in majority:
        wait_for_log(member, HISTORY_MISMATCH)
        put(member, "new/0", "still served")
        assert counts(member) == {"/new": 90}

    for member in majority:
        member.kill()
        mount(member.data_dir)
    start_all(majority)
    for member in members:
        wait_until(f"{member.name} is healthy", partial(is_healthy, member))
        assert counts(member) == {"/old": 40}


def test_paused_leader_stops_serving_when_it_finds_a_second_history(start_cluster):
    cluster = start_cluster(3)
    write(cluster.members, "old", 10)
    leader, majority = cluster.leader(), cluster.followers()
    leader.process.send_signal(signal.SIGSTOP)
    for member in majority:
        member.kill()
        unmount(member.data_dir)
    start_all(majority)
    write(majority, "new", 30)
    leader.process.send_signal(signal.SIGCONT)
    assert_isolated(leader)
    assert [counts(member) for member in majority] == [{"/new": 30}] * 2


def test_survivor_that_the_second_history_has_removed_advises_keeping_its_data(start_cluster):
    cluster = start_cluster(3)
    survivor, *majority = cluster.members
    write(cluster.members, "old", 10)
    own_id = survivor.call("GET", "/v2/stats/self").body["id"]
    cluster.kill()
    for member in majority:
        unmount(member.data_dir)
    start_all(majority)
    remove = partial(majority[0].call, "DELETE", f"/v2/members/{own_id}")
    wait_until("the survivor is removed", lambda: remove().status in (204, 410))
    write(majority, "new", 4)
    done = run_member(survivor)
    assert (done.returncode, "must be removed" in done.stderr) == (0, False)
    assert "keep this member's data" in done.stderr


@pytest.mark.asyncio
async def test_embedded_survivor_stays_apart_until_the_disks_return(tmp_path):
    ports = zip("abc", free_ports(3), strict=True)
    urls = {name: f"http://127.0.0.1:{port}" for name, port in ports}
    a, b, c = (
        kvraft.Node(tmp_path / name, name=name, peer_url=url, initial_cluster=urls)
        for name, url in urls.items()
    )

    @asynccontextmanager
    async def running(*nodes):
        async with AsyncExitStack() as stack:
            for node in nodes:
                stack.push_async_callback(node.stop)
            await asyncio.gather(*(node.start() for node in nodes))
            yield

    async def fill(node, key, count):
        await node.wait_ready()
        for number in range(count):
            await node.set(key, str(number))

    async with running(a, b, c):
        await fill(a, "/old", 10)
    for name in "bc":
        unmount(tmp_path / name)
    async with running(b, c):
        await fill(b, "/new", 30)
        async with running(a):
            await until(lambda: HISTORY_MISMATCH in a.running_member.member.rejection_reason)
            await fill(c, "/new", 1)
            assert a.failed is None
    for name in "bc":
        mount(tmp_path / name)
    async with running(a, b, c):
        for node in (a, b, c):
            await node.wait_ready()
            assert (await node.get("/old", quorum=True)).value == "9"
            with pytest.raises(kvraft.KeyNotFound):
                await node.get("/new", quorum=True)


@pytest.mark.asyncio
@pytest.mark.parametrize("peer_sockets", [False, True])
async def test_cluster_in_one_process_spends_no_index_on_a_mark(peer_sockets):
    async with kvraft.Cluster(3, peer_sockets=peer_sockets) as cluster:
        await cluster.nodes[0].set("/k", "v")
        records = cluster.nodes[0].running_member.member.store.records()
        assert [name for name in records if b"marks" in name] == []
