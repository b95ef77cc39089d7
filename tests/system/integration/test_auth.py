"""Auth on real members: changes at several members at once, and restarts."""

import json
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from jepsen_like.cluster.members import Cluster, Member, wait_until
from tests.system.integration.conftest import StartCluster
from tests.system.integration.support import (
    Connection,
    put,
)

pytestmark = pytest.mark.timeout(120)

ROOT = "root:rpw"


def send(
    member: Member, method: str, path: str, document: object = None, credentials: str | None = None
) -> tuple[int, bytes]:
    body = None if document is None else json.dumps(document)
    with closing(Connection(member.client_url)) as connection:
        status, _, content = connection.exchange(
            method, path, body, "application/json", credentials
        )
    return status, content


def protect(member: Member) -> None:
    """Create root, enable auth, and delete the guest role."""
    root = {"user": "root", "password": "rpw"}
    assert send(member, "PUT", "/v2/auth/users/root", root)[0] == 201
    assert send(member, "PUT", "/v2/auth/enable")[0] == 200
    assert send(member, "DELETE", "/v2/auth/roles/guest", None, ROOT)[0] == 200


def applied_everywhere(cluster: Cluster, method: str, path: str, status: int) -> None:
    wait_until(
        f"all members return {status}",
        lambda: all(send(member, method, path)[0] == status for member in cluster.members),
    )


# --- several members ---------------------------------------------------------------------------


def test_concurrent_auth_changes_reach_every_member(start_cluster: StartCluster) -> None:
    cluster = start_cluster(3)
    leader, (first, second) = cluster.leader(), cluster.followers()
    user = {"user": "u", "password": "p", "roles": ["r"]}
    assert send(first, "PUT", "/v2/auth/users/u", user)[0] == 200
    assert send(second, "PUT", "/v2/auth/roles/r", {"role": "r"})[0] == 201
    applied_everywhere(cluster, "GET", "/v2/auth/users/u", 200)
    applied_everywhere(cluster, "GET", "/v2/auth/roles/r", 200)

    def grant(number: int) -> tuple[int, int]:
        member = (leader, first, second)[number % 3]
        name = f"r{number:02}"
        granted = {"user": "u", "grant": [name]}
        pattern = {"role": "r", "grant": {"kv": {"read": [f"/{name}"]}}}
        return (
            send(member, "PUT", "/v2/auth/users/u", granted)[0],
            send(member, "PUT", "/v2/auth/roles/r", pattern)[0],
        )

    with ThreadPoolExecutor(12) as pool:
        assert set(pool.map(grant, range(48))) == {(200, 200)}
    names = [f"r{number:02}" for number in range(48)]
    shown = json.loads(send(leader, "PUT", "/v2/auth/users/u", {"user": "u", "grant": ["z"]})[1])
    assert shown["roles"] == ["r", *names, "z"]
    role = json.loads(send(leader, "GET", "/v2/auth/roles/r")[1])
    assert role["permissions"]["kv"]["read"] == [f"/{name}" for name in names]
    protect(second)
    applied_everywhere(cluster, "GET", "/v2/keys/", 401)
    for member in cluster.members:
        assert send(member, "GET", "/v2/keys/r00", None, "u:p")[0] == 404
        assert send(member, "GET", "/v2/keys/other", None, "u:p")[0] == 401
        assert send(member, "DELETE", "/v2/members/1")[0] == 401
        assert send(member, "GET", "/v2/admin/backup")[0] == 401
    leader.kill()
    for member in (first, second):
        assert send(member, "GET", "/v2/keys/r00", None, "u:p")[0] == 404
    wait_until(
        "the remaining members disable auth",
        lambda: send(first, "DELETE", "/v2/auth/enable", None, ROOT)[0] in (200, 409),
    )
    wait_until("keys are open", lambda: send(second, "GET", "/v2/keys/")[0] == 200)


# --- restarts ----------------------------------------------------------------------------------


def count_rejections_during_startup(member: Member) -> int:
    """Send requests without credentials during startup, and return the number of 401s."""
    rejected = 0
    stop = threading.Event()
    served: list[tuple[int, bytes]] = []

    def hammer(path: str) -> None:
        nonlocal rejected
        while not stop.wait(0.002):
            try:
                status, body = send(member, "GET", path)
            except OSError:
                continue
            if status == 401:
                rejected += 1
            elif status != 500:
                served.append((status, body))

    paths = ("/v2/keys/secret", "/v2/keys/?recursive=true", "/v2/auth/users")
    threads = [threading.Thread(target=hammer, args=(path,)) for path in paths]
    for thread in threads:
        thread.start()
    member.start()
    try:
        member.wait_ready()
        time.sleep(0.3)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert not served
    return rejected


def test_a_restarted_member_serves_no_unauthenticated_request(start_cluster: StartCluster) -> None:
    (member,) = start_cluster(1).members
    for number in range(200):  # a log that takes a moment to be applied
        put(member, f"k{number}", "1")
    put(member, "secret", "1")
    protect(member)
    for number in (signal.SIGKILL, signal.SIGTERM):
        member.signal(number)
        assert count_rejections_during_startup(member) > 0
        assert send(member, "GET", "/v2/keys/secret", None, ROOT)[0] == 200
