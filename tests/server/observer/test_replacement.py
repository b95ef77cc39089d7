"""An observer keeps running while the members, or their history, are replaced."""

import shutil
from contextlib import contextmanager

import pytest

from jepsen_like.cluster import released
from jepsen_like.cluster.members import KVRAFT, Cluster, Proxy, free_ports, wait_until
from kvraft.server.bootstrap import proxy_state
from tests.server.observer.test_server import followed, is_healthy, put, value_of
from tests.system.integration.test_proxy import initial

FIRST_RELEASE_WITH_OBSERVERS = "59d648a2"
NO_REFRESH = "--proxy-refresh-interval=3600000"  # so that only the observer can notice a change


@contextmanager
def observing(directory, members, *flags, **options):
    observer = Proxy(directory, members, "--proxy=observe", *flags, **options)
    observer.start()
    try:
        wait_until("the observer is up to date", lambda: is_healthy(observer))
        yield observer
    finally:
        print(observer.log_tail())
        observer.kill()


def bootstrap_again(member, *flags):
    member.kill()
    shutil.rmtree(member.data_dir)
    member.extra_flags = flags
    member.start()
    member.wait_ready()


def test_it_exits_after_a_new_bootstrap_with_the_same_flags(tmp_path):
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (member,) = cluster.start().members
        with observing(tmp_path, initial(cluster)) as observer:
            put(observer, "/key", "old")
            bootstrap_again(member)
            put(member, "/key", "new")
            wait_until("it has exited", lambda: not observer.running)
            assert "its history was replaced" in observer.log_tail()


def test_it_exits_for_another_cluster_though_other_members_are_down(tmp_path):
    with Cluster(KVRAFT, 2, tmp_path) as cluster:
        first, second = cluster.start().members
        with observing(tmp_path, initial(cluster), NO_REFRESH) as observer:
            second.kill()
            first.initial_cluster = f"{first.name}={first.peer_url}"
            bootstrap_again(first, "--initial-cluster-token=restored")
            wait_until("it has exited", lambda: not observer.running)
            assert "another cluster has taken the place" in observer.log_tail()


def test_it_learns_new_members_from_the_log(tmp_path):
    with Cluster(KVRAFT, 2, tmp_path) as cluster:
        old, new = cluster.members
        old.initial_cluster = f"{old.name}={old.peer_url}"
        old.start()
        old.wait_ready()
        with observing(tmp_path, old.initial_cluster, NO_REFRESH) as observer:
            new.initial_cluster = ""
            new.extra_flags = (f"--join={old.client_url}",)
            new.initial_cluster_state = "existing"
            new.start()
            new.wait_ready()
            (old_id,) = [
                one["id"]
                for one in new.call("GET", "/v2/members").body["members"]
                if one["name"] == old.name
            ]
            wait_until(
                "the old member is removed",
                lambda: new.call("DELETE", f"/v2/members/{old_id}").status in (204, 410),
                poll_s=0.3,  # the leader promotes the new member only while no change is pending
            )
            wait_until("it follows the new member", lambda: followed(observer) == new.peer_url)
            wait_until("it forwards to it", lambda: observer.endpoints() == [new.client_url])
            put(observer, "/key", "new")
            wait_until(
                "it has applied the write",
                lambda: observer.call("GET", "/v2/keys/key").status == 200,
            )
            wait_until(
                "it has saved the new member",
                lambda: proxy_state.load(str(observer.data_dir)) == (new.peer_url,),
            )


@pytest.mark.slow
@pytest.mark.released
@pytest.mark.parametrize("old_level", [0, 1, 2])
def test_a_tree_works_with_one_level_of_an_earlier_release(tmp_path, old_level):
    released.unpack(tmp_path / "released", FIRST_RELEASE_WITH_OBSERVERS)
    commands = [KVRAFT] * 3
    commands[old_level] = released.command(tmp_path / "released")
    peer_url = f"http://127.0.0.1:{free_ports(1)[0]}"
    with Cluster(commands[0], 1, tmp_path) as cluster:
        (member,) = cluster.members
        member.extra_flags = ("--max-observers=1",)
        members = initial(cluster.start())
        listens = f"--listen-peer-urls={peer_url}"
        with (
            observing(tmp_path, members, listens, command=commands[1], name="near"),
            observing(tmp_path, members, command=commands[2], name="far") as far,
        ):
            assert followed(far) == peer_url
            put(far, "/key", "before")
            assert value_of(far, "/key") == "before"
            member.terminate()
            wait_until("it notices", lambda: not is_healthy(far))
            member.start()
            member.wait_ready()
            put(member, "/key", "after")
            wait_until("it resumes", lambda: is_healthy(far) and value_of(far, "/key") == "after")
