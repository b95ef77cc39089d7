"""Members and observers return the memory of deleted keys, and can use it for larger values."""

import base64
import platform
from contextlib import suppress
from itertools import count

import pytest

from jepsen_like.cluster.members import Observer, call, free_ports, wait_until
from kvraft.core.store.limits import HISTORY_EVENTS
from kvraft.server.bootstrap.sizing import data_within
from tests.system.integration.support import put

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc"),
]

MB = 10**6
LIMIT_BYTES = 256 << 20


def test_member_and_observer_shrink_after_v2_deletes(start_cluster, tmp_path):
    (member,) = start_cluster(1).members
    observer = Observer(member.command, "observer", tmp_path, tuple(free_ports(2)))
    observer.initial_cluster = member.initial_cluster
    observer.start()
    try:
        observer.wait_ready()
        for number in range(1500):
            put(member, f"{'temp' if number % 20 else 'keep'}/{number}", "x" * 100_000)
        for _ in range(HISTORY_EVENTS):  # the history would keep the values
            put(member, "small", "v")
        assert observer.call("GET", "/v2/keys/small?quorum=true").status == 200
        full = {server: server.resident_bytes() for server in (member, observer)}
        assert member.call("DELETE", "/v2/keys/temp?recursive=true").status == 200
        wait_until(
            "both have returned most of the 142 MB",
            lambda: all(server.resident_bytes() < full[server] - 100 * MB for server in full),
            60,
        )
    finally:
        observer.kill()


def test_member_refills_its_quota_with_ever_larger_values_under_a_limit(new_cluster):
    cluster = new_cluster(1, "--enable-v3")
    (member,) = cluster.members
    member.prefix = ("prlimit", f"--data={LIMIT_BYTES}")
    cluster.start()
    numbers = count()

    def post(path, **document):
        response = call(member.client_url, "POST", f"/v3/{path}", timeout_s=60, document=document)
        assert response.status == 200, response
        return response.body

    def text(value):
        return base64.b64encode(value.encode()).decode()

    def put_request(value):
        key = f"{'temp' if (number := next(numbers)) % 20 else 'keep'}/{number:010}"
        return {"request_put": {"key": text(key), "value": value}}

    for size in (450, 700, 30_000, 200_000):
        value = text("x" * size)
        while int(post("maintenance/status")["dbSize"]) < 0.97 * data_within(LIMIT_BYTES):
            post("kv/txn", success=[put_request(value) for _ in range(min(128, MB // size))])
        full_bytes = member.resident_bytes()
        deleted = post("kv/deleterange", key=text("temp/"), range_end=text("temp0"))
        post("kv/compaction", revision=deleted["header"]["revision"], physical=True)

        def has_returned_memory(full=full_bytes):
            return member.resident_bytes() < full - 30 * MB

        # Smaller values are in Python's own pools. This round stays below 80% of the limit.
        if size == 700:
            wait_until("the memory has been returned", has_returned_memory, 60)
        # The next round needs the gaps closed, and returned memory is the only sign of that. But
        # this round may exceed 90% of the limit, where a member closes them and returns nothing.
        elif size == 30_000:
            with suppress(TimeoutError):
                wait_until("the gaps have been closed", has_returned_memory, 30)
