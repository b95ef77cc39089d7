"""Member processes with --quota-backend-bytes, and with a limit on their memory."""

import json
import re
import shutil
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from itertools import count

import pytest

from jepsen_like.cluster.members import wait_until
from kvraft import DidNotHappen, SyncClient
from kvraft.lib.program import memory
from tests.system.integration.support import (
    Connection,
    kvraftctl,
    log_of,
    put,
    start,
    value_of,
    wait_exit,
    wait_for_log,
)

MB = 1_000_000
FORM = "application/x-www-form-urlencoded"
needs_prlimit = pytest.mark.skipif(not shutil.which("prlimit"), reason="no prlimit here")


def test_member_above_its_new_quota_starts_and_recovers_after_a_delete(one):
    put(start(one), "big", "x" * 20_000)
    one.terminate()
    start(one, "--quota-backend-bytes", "10000")
    assert len(value_of(one, "big")) == 20_000  # unlike a probe, it waits for the log's replay
    health = one.call("GET", "/health")
    assert (health.status, "--quota-backend-bytes" in str(health.body)) == (503, True)
    assert one.call("GET", "/readyz").status == 200
    done = kvraftctl("--endpoints", one.client_url, "set", "/new", "v")
    assert "111: Quota exceeded" in done.stderr
    with SyncClient(one.client_url) as client:
        with pytest.raises(DidNotHappen, match="delete keys"):
            client.set("/new", "v")
        assert (value_of(one, "new"), len(value_of(one, "big"))) == (None, 20_000)
        client.delete("/big")
        client.set("/new", "v")
    assert one.call("GET", "/health").status == 200


def test_member_without_a_limit_has_a_quota_that_fits_its_machine(one):
    metrics = start(one).call("GET", "/metrics").body
    quota_bytes = float(re.search(rb"\nkvraft_db_quota_bytes (\S+)", metrics)[1])
    assert 0 < quota_bytes < memory.machine_bytes() / 2


@pytest.mark.slow
@needs_prlimit
@pytest.mark.parametrize("size", [MB // 5, MB])
def test_with_a_quota_a_member_survives_floods_under_a_memory_limit(one, size):
    one.prefix = ("prlimit", f"--data={164 * MB}")
    start(one, "--quota-backend-bytes", str(32 * MB))  # the limit follows the sizing rule
    form = "value=" + "x" * size

    def flood(keys):
        def write(first):
            with closing(Connection(one.client_url)) as connection:
                for number in range(first, 200 * MB // size, 8):
                    yield connection.exchange("PUT", f"/v2/keys/d/{number % keys}", form, FORM)[0]

        with ThreadPoolExecutor(8) as pool:
            return set().union(*pool.map(set, map(write, range(8))))

    for number in range(8):
        put(one, f"d/{number}", "x" * size)
    assert flood(keys=MB) == {200, 201, 403}
    assert one.call("GET", "/health").status == 503
    assert flood(keys=8) == {200}  # only the history grows
    assert one.call("DELETE", "/v2/keys/d?recursive=true").status == 200
    assert one.call("GET", "/health").status == 200
    put(one, "new", "x" * size)


def fill_v2(connection, size):
    """Write until the quota rejects a key; return the bytes written."""
    for number in count():
        status = connection.exchange("PUT", f"/v2/keys/{number}", "value=" + "x" * size, FORM)[0]
        if status != 201:
            assert status == 403
            return number * size


def fill_v3(connection, size):
    """Overwrite keys without compaction until the alarm; return the bytes that the quota counts."""
    keys = range(min(128, MB // size))
    value = b64encode(bytes(size)).decode()
    puts = [{"request_put": {"key": b64encode(b"%d" % n).decode(), "value": value}} for n in keys]
    for number in count():
        status, _, body = connection.exchange("POST", "/v3/kv/txn", json.dumps({"success": puts}))
        if status != 200:
            assert b"database space exceeded" in body
            return number * len(keys) * (size + 256)


@needs_prlimit
@pytest.mark.timeout(600)  # filling the quota with small values takes minutes on a busy machine
@pytest.mark.parametrize(
    ("limit", "size", "v3_size"),
    [
        (f"--data={320 * MB}", MB // 2, MB // 2),
        pytest.param(f"--data={400 * MB}", MB, None, marks=pytest.mark.slow),
        pytest.param(f"--data={320 * MB}", 10_000, 100, marks=pytest.mark.slow),
        pytest.param(f"--as={750 * MB}", MB, MB, marks=pytest.mark.slow),
    ],
)
def test_default_quotas_reject_writes_before_memory_runs_out(one, limit, size, v3_size):
    one.prefix, flags = ("prlimit", limit), ["--enable-v3"] if v3_size else []
    start(one, *flags)
    with closing(Connection(one.client_url)) as connection:
        assert fill_v2(connection, size) > 10 * MB
        assert not v3_size or fill_v3(connection, v3_size) > 10 * MB
    assert one.call("GET", "/v2/admin/backup").status == 200
    one.kill()
    start(one, *flags)
    # A request times out while a busy machine replays the log.
    assert len(wait_until("the log is replayed", lambda: value_of(one, "0"))) == size
    assert one.call("GET", "/health").status == 503
    assert one.call("DELETE", "/v2/keys/0").status == 200


@pytest.mark.slow
@needs_prlimit
@pytest.mark.parametrize("limit", ["as", "data"])
def test_without_a_quota_a_member_warns_and_exits_at_its_memory_limit(one, limit):
    one.prefix = ("prlimit", f"--{limit}={500 * MB}")
    start(one, "--quota-backend-bytes=-1")
    written = 0

    def write():
        nonlocal written
        with closing(Connection(one.client_url)) as connection:
            form = "value=" + "x" * (MB // 10)
            assert connection.exchange("PUT", f"/v2/keys/{written}", form, FORM)[0] == 201
        written += 1

    def has_warned():
        # The usage can fall below 80% again before the member's next check.
        metrics = one.call("GET", "/metrics").body
        if not re.search(rb"\nkvraft_memory_limit_ratio 0\.[89]", metrics):
            for _ in range(20):
                write()
        return f"(RLIMIT_{limit.upper()}) is used" in log_of(one)

    wait_until("the member warns", has_warned, 300)
    with suppress(OSError):
        while True:
            write()
    assert wait_exit(one) == 1
    assert "out of memory" in log_of(one)
    one.prefix = ()
    assert value_of(start(one), str(written - 1))


@pytest.mark.slow
@needs_prlimit
def test_members_with_different_memory_limits_keep_the_same_state(new_cluster):
    members = new_cluster(3, "--enable-v3").members
    for member, limit in zip(members, (300, 330, 2000), strict=True):
        member.prefix = ("prlimit", f"--data={limit * MB}")
        member.start()
    for member in members:
        member.wait_ready()
    small, medium, _ = members
    with closing(Connection(medium.client_url)) as connection:
        fill_v2(connection, MB // 2)  # beyond the quota of the small member
        fill_v3(connection, MB // 2)
    assert small.call("GET", "/health").status == 503
    states = set()
    for member in members:
        with closing(Connection(member.client_url)) as connection:
            keys = connection.exchange("GET", "/v2/keys/?quorum=true&sorted=true")[2]
            hashed = connection.exchange("POST", "/v3/maintenance/hashkv", "{}")[2]
        states.add((keys, json.loads(hashed)["hash"]))
    assert len(states) == 1


@needs_prlimit
def test_incomplete_requests_are_rejected_before_memory_runs_out(one):
    one.prefix = ("prlimit", f"--data={300 * MB}")
    start(one)
    with ExitStack() as stack:
        for _ in range(40):
            connection = stack.enter_context(closing(Connection(one.client_url)))
            connection.putrequest("PUT", "/v2/keys/a")
            connection.putheader("Content-Length", 10 * MB)
            with suppress(OSError):  # it has been rejected
                connection.endheaders(bytes(9 * MB))
        assert one.call("GET", "/v2/keys/a").status == 404


@pytest.mark.slow
def test_stalled_listing_that_retains_old_values_is_disconnected(one):
    start(one, "--quota-backend-bytes", str(40 * MB))
    with ExitStack() as stack:
        for _ in range(4):
            for number in range(30):
                put(one, f"d/{number}", "x" * MB)
            connection = stack.enter_context(closing(Connection(one.client_url)))
            connection.request("GET", "/v2/keys/d")
            listing = stack.enter_context(connection.getresponse())
        wait_for_log(one, "disconnecting the one that keeps most")
        assert len(json.load(listing)["node"]["nodes"]) == 30
