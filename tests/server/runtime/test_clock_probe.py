"""Probing other members' clocks, and counting file descriptors."""

import os
import ssl
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
import pytest_asyncio

from jepsen_like.cluster.members import free_ports
from kvraft.lib.clock import SystemClock
from kvraft.lib.program import process
from kvraft.lib.program.process import count_descriptors
from kvraft.server.monitoring.metrics import Metrics
from kvraft.server.runtime import clock_probe
from kvraft.server.runtime.clock_probe import ClockProbe, ahead_s
from tests.support.loops import until
from tests.support.scripted import Act, Scripted, responds

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(30)]
PEER = 0xAB


class FakeHub:
    """Returns one fixed URL, if any."""

    def __init__(self, url: str | None) -> None:
        self._url = url or ""
        self.context: Callable[[], ssl.SSLContext] | None = None

    def last_working_url(self, _member: int) -> str:
        return self._url


def make_probe(
    url: str | None, metrics: Metrics, wall: Callable[[], datetime] | None = None
) -> ClockProbe:
    hub: Any = FakeHub(url)
    return ClockProbe(hub, metrics, lambda: [PEER], wall or (lambda: datetime.now(UTC)))


@pytest.fixture
def metrics() -> Metrics:
    return Metrics(SystemClock(), 100)


@pytest_asyncio.fixture
async def peer(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scripted]:
    monkeypatch.setattr(clock_probe, "MAX_PROBE_ROUND_TRIP_S", 60)  # for a busy machine
    async with Scripted() as peer:
        yield peer
    assert {*map(str, peer.seen)} == {"GET /raft/probing"}


def reports(moment: datetime) -> Act:
    text = moment.isoformat().replace("+00:00", "123Z")
    return responds(200, {"OK": True, "Now": text})


async def test_a_correct_clock_is_not_logged(
    peer: Scripted, metrics: Metrics, caplog: pytest.LogCaptureFixture
) -> None:
    now = datetime(2026, 11, 20, 17, 56, 33, 418592, UTC)
    peer.act = reports(now + timedelta(seconds=0.5))
    await make_probe(peer.url, metrics, lambda: now).probe_round()
    assert not caplog.records
    probe = metrics.probes[PEER]
    assert probe.round_trip_s > 0
    assert probe.ahead_s == pytest.approx(0.5 - probe.round_trip_s / 2, abs=2e-6), "dates have µs"


@pytest.mark.parametrize("seconds", [2.5, -2.5])
async def test_large_clock_difference_logs_a_warning(
    peer: Scripted, metrics: Metrics, caplog: pytest.LogCaptureFixture, seconds: float
) -> None:
    now = datetime(2026, 11, 20, 17, 56, 33, 418592, UTC)
    peer.act = reports(now + timedelta(seconds=seconds))
    await make_probe(peer.url, metrics, lambda: now).probe_round()
    (record,) = caplog.records
    assert record.name == "kvraft.rafthttp"
    text = record.getMessage()
    assert text.startswith("the clock difference against peer ab is too high [2."), text
    assert text.endswith("s > 1s]")


@pytest.mark.parametrize(
    ("sent", "read", "received", "took_s", "ahead"),
    [
        (0, 2, 0.1, 0.1, 1.95),
        (0, -2, 0.1, 0.1, -2.05),
        (0, 4, 4, 4, None),  # the peer stalled before it responded
        (0, 0, 4, 4, None),  # this process stalled before it read the response
        (0, 30, 30, 0.01, None),  # this machine was suspended, and its monotonic clock too
        (0, -60, -60, 0.01, None),  # the local clock was set during the probe
    ],
)
async def test_a_slow_response_is_ignored(
    sent: float, read: float, received: float, took_s: float, ahead: float | None
) -> None:
    moments = (datetime(2026, 11, 20, tzinfo=UTC) + timedelta(seconds=s) for s in (sent, read))
    began, peer_time = moments
    ended = began + timedelta(seconds=received)
    assert ahead_s(peer_time, began, ended, took_s) == (ahead and pytest.approx(ahead))


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{}",
        b"[]",
        b'{"Now": 5}',
        b'{"Now": "soon"}',
        b'{"Now": "2026-11-20T17:56"}',
        b"[" * 4000,
    ],
)
async def test_a_malformed_response_is_ignored(
    peer: Scripted, metrics: Metrics, body: bytes
) -> None:
    peer.act = reports(datetime.now(UTC))
    probe = make_probe(peer.url, metrics)
    await probe.probe_round()
    assert PEER in metrics.probes
    peer.act = responds(200, body)
    await probe.probe_round()
    assert PEER not in metrics.probes


async def test_slow_probe_records_only_its_round_trip(
    peer: Scripted, metrics: Metrics, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock_probe, "MAX_PROBE_ROUND_TRIP_S", 0)
    peer.act = reports(datetime.now(UTC))
    await make_probe(peer.url, metrics).probe_round()
    assert metrics.probes[PEER].round_trip_s > 0
    assert metrics.probes[PEER].ahead_s is None


async def test_unreachable_member_records_no_clock_probe(metrics: Metrics) -> None:
    (port,) = free_ports(1)
    for url in (None, f"http://127.0.0.1:{port}", f"https://127.0.0.1:{port}"):
        await make_probe(url, metrics).probe_round()
    assert metrics.probes == {}


async def test_probes_repeat_periodically(
    peer: Scripted, metrics: Metrics, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock_probe, "PROBE_INTERVAL_S", 0.01)
    monkeypatch.setattr(clock_probe, "DESCRIPTORS_REFRESH_S", 0.01)
    peer.act = reports(datetime.now(UTC))
    probe = make_probe(peer.url, metrics)
    probe.start()
    await until(lambda: PEER in metrics.probes and metrics.descriptors > 0)
    metrics.probes.clear()
    await until(lambda: PEER in metrics.probes)
    await probe.stop()


async def test_open_descriptors_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    before = count_descriptors()
    assert before > 3
    reader, writer = os.pipe()
    assert count_descriptors() == before + 2
    for handle in (reader, writer):
        os.close(handle)
    monkeypatch.setattr(process, "OPEN_DESCRIPTORS", ("/no/such/place",))
    assert count_descriptors() == 0
