"""The bookkeeping of the benchmark `everyday`; `test_main` runs it."""

import asyncio
import json
import time

import pytest

from benchmarks import everyday
from benchmarks.__main__ import main


def send(response: bytes, late_s: float) -> float:
    callers = asyncio.LifoQueue()
    callers.put_nowait(lambda _: asyncio.sleep(0, response))
    request = everyday.refresh(everyday.V2, 0)
    return asyncio.run(everyday.send(callers, request, time.monotonic() - late_s))


def test_a_delay_in_sending_counts_as_latency():
    assert send(b'"expiration"', late_s=60) > 59_000


def test_a_refresh_without_a_ttl_ends_the_run():
    with pytest.raises(RuntimeError, match="unexpected response"):
        send(b"{}", late_s=0)


def test_a_ratio_divides_by_the_figure_of_etcd_unless_that_is_zero():
    own, etcd = {"cpu_percent": 3, "disk_gb_per_day": 1}, {"cpu_percent": 6, "disk_gb_per_day": 0}
    assert list(everyday.cells(own, etcd)) == ["", "", "", "", "3.00", "0.50", "1.00", ""]


@pytest.mark.slow
@pytest.mark.etcd35
def test_a_sync_delay_slows_the_writes_of_both_servers(tmp_path):
    file, row = tmp_path / "figures.json", "v2 PUT, 20/s"
    words = "everyday --sync-delay-ms 30 --rounds 1 --seconds 0.2 --keys 40"
    assert main([*words.split(), "--rows", row, "--json", str(file)]) == 0
    figures = json.loads(file.read_text())["rows"][row]
    assert figures["kvraft"]["median_ms"] >= 30
    assert figures["etcd"]["median_ms"] >= 30
