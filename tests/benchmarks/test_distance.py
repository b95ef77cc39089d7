"""The delayed link and the table of the benchmark `distance`; `test_main` runs it."""

import asyncio
import time
from unittest.mock import Mock

import pytest

from benchmarks import distance


@pytest.mark.asyncio
async def test_a_link_delivers_everything_late_and_in_order_before_it_closes(monkeypatch):
    monkeypatch.setattr(distance, "CHUNK_BYTES", 1)
    reader, writer = asyncio.StreamReader(), Mock(is_closing=lambda: False)
    reader.feed_data(b"ab")
    reader.feed_eof()
    began_s = time.monotonic()
    await distance.copy_late(reader, writer, 0.02)
    # Some event loops round their timers.
    assert time.monotonic() - began_s > 0.002
    assert writer.method_calls == [
        ("write", (b"a",), {}),
        ("write", (b"b",), {}),
        ("close", (), {}),
    ]


def test_latencies_are_also_shown_in_round_trips():
    results = {"kvraft": {"Range": {"follower": 22.0}}, "etcd": {"Range": {"follower": 44.0}}}
    cells = distance.as_text(results, 20).splitlines()[-1].replace("|", " ").split()
    assert cells == ["Range", "follower", "22.00", "44.00", "1.10", "2.20"]
