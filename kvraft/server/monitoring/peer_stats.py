"""Traffic between members, for `/v2/stats/self`, `/v2/stats/leader` and the metrics.

Frames are counted as they pass, at the cost of a few look-ups per frame, not per entry. Documents
are made on request. Rates are over the last 200 appends, as in etcd 2.3.

The latency of a frame is the time to pack it and to give it to the socket, together with those that
left with it. etcd 2.3 measures the same.
"""

import math
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from kvraft.core.histogram import Histogram, exponential_buckets
from kvraft.core.raft.message import Append, AppendReply, Heartbeat, HeartbeatReply

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from kvraft.core.replica.replica import Frame
    from kvraft.lib.clock import Clock

_RATE_WINDOW = 200
_RATE_EXPIRY_NS = 10**9
_NEVER_REACHED_MS = 9223372036854776000.0  # about 2**63, as in etcd 2.3
SENT_BOUNDS_S: Final = exponential_buckets(0.0005, 13)
ROUND_TRIP_BOUNDS_S: Final = exponential_buckets(0.0001, 16)  # as in etcd 3


class SentFrames:
    """The frames of one kind that were sent to a member."""

    __slots__ = ("failed", "latency")

    def __init__(self) -> None:
        self.latency = Histogram(SENT_BOUNDS_S)
        self.failed = 0


class _Rate:
    """Messages and bytes per second over a sliding window."""

    def __init__(self) -> None:
        self.count = 0
        self._samples: deque[tuple[int, int]] = deque(maxlen=_RATE_WINDOW)

    def add(self, now_ns: int, size: int) -> None:
        self.count += 1
        self._samples.append((now_ns, size))

    def per_second(self, now_ns: int) -> tuple[float, float]:
        samples = self._samples
        if len(samples) < 2 or now_ns - samples[-1][0] > _RATE_EXPIRY_NS:
            return 0.0, 0.0
        seconds = (samples[-1][0] - samples[0][0]) / 1e9
        if seconds <= 0:
            return 0.0, 0.0
        return len(samples) / seconds, sum(size for _, size in samples) / seconds


class _Follower:
    """One other member, with the latency of its replies in ms (Welford's running variance)."""

    def __init__(self) -> None:
        self.success = 0
        self.fail = 0
        # `failed_ns` is when frames to this follower were last dropped. `record_sent` uses it to
        # tell whether a send has failed.
        self.failed_ns = -1
        self.current = self.average = self._squared_deviations = self.maximum = 0.0
        self.minimum = _NEVER_REACHED_MS
        self.sample: tuple[int, int] | None = None
        self.sent: dict[type[Any], SentFrames] = {}
        # `heartbeat_ns` is the send time of the first heartbeat since the last heartbeat reply or
        # send failure.
        self.heartbeat_ns: int | None = None
        # `round_trip_s` is the latest time from `heartbeat_ns` to the next heartbeat reply. It is
        # too low if that reply belongs to an earlier heartbeat.
        self.round_trip_s = 0.0
        self.round_trips = Histogram(ROUND_TRIP_BOUNDS_S)

    def record_latency(self, latency_ms: float) -> None:
        self.success += 1
        self.current = latency_ms
        delta = latency_ms - self.average
        self.average += delta / self.success
        self._squared_deviations += delta * (latency_ms - self.average)
        self.minimum = min(self.minimum, latency_ms)
        self.maximum = max(self.maximum, latency_ms)

    def document(self) -> dict[str, object]:
        deviation = math.sqrt(self._squared_deviations / self.success) if self.success else 0.0
        latency = {
            "current": self.current,
            "average": self.average,
            "standardDeviation": deviation,
            "minimum": self.minimum,
            "maximum": self.maximum,
        }
        return {"latency": latency, "counts": {"fail": self.fail, "success": self.success}}


class PeerStats:
    """Counts the appends that pass between this member and the others."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._receive_rate = _Rate()
        self._send_rate = _Rate()
        self._followers: dict[int, _Follower] = {}

    def record_received(self, frames: Sequence[Frame]) -> None:
        """Count frames received from a peer, and time the replies among them."""
        now_ns = self._clock.monotonic_ns()
        for frame in frames:
            if isinstance(frame, Append):
                self._receive_rate.add(now_ns, _payload_bytes(frame))
            elif isinstance(frame, AppendReply):
                self._on_append_reply(frame, now_ns)
            elif isinstance(frame, HeartbeatReply):
                self._on_heartbeat_reply(frame.sender, now_ns)

    def now_ns(self) -> int:
        """Return the monotonic time by which frames are timed."""
        return self._clock.monotonic_ns()

    def record_sent(self, frames: Sequence[Frame], began_ns: int) -> None:
        """Count frames as sent, except to members with a failure since `began_ns`."""
        now_ns = self._clock.monotonic_ns()
        took_s = (now_ns - began_ns) / 1e9
        for frame in frames:
            kind = type(frame)
            follower = self._follower(frame.to)
            sent = follower.sent.get(kind)
            if sent is None:
                sent = follower.sent[kind] = SentFrames()
            if follower.failed_ns >= began_ns:
                sent.failed += 1
                continue
            sent.latency.observe(took_s)
            if isinstance(frame, Append):
                self._send_rate.add(began_ns, _payload_bytes(frame))
                if follower.sample is None and frame.entries:
                    follower.sample = (frame.entries[-1].index, began_ns)
            elif kind is Heartbeat and follower.heartbeat_ns is None:
                follower.heartbeat_ns = began_ns

    def record_transfer(self, member: int, kind: type[Any], began_ns: int, ok: bool) -> None:
        """Record the duration or the failure of a snapshot transfer to a member."""
        sent = self._follower(member).sent.setdefault(kind, SentFrames())
        if ok:
            sent.latency.observe((self._clock.monotonic_ns() - began_ns) / 1e9)
        else:
            sent.failed += 1

    def record_failure(self, member: int) -> None:
        """Record that frames to this member were lost."""
        follower = self._follower(member)
        follower.fail += 1
        follower.failed_ns = self._clock.monotonic_ns()
        follower.sample = None
        follower.heartbeat_ns = None

    def self_document(self) -> dict[str, object]:
        """Return the counters of `/v2/stats/self`; rates that are zero are omitted."""
        now_ns = self._clock.monotonic_ns()
        received, sent = self._receive_rate.per_second(now_ns), self._send_rate.per_second(now_ns)
        document: dict[str, object] = {"recvAppendRequestCnt": self._receive_rate.count}
        if received[0]:
            document |= {"recvPkgRate": received[0], "recvBandwidthRate": received[1]}
        document["sendAppendRequestCnt"] = self._send_rate.count
        if sent[0]:
            document |= {"sendPkgRate": sent[0], "sendBandwidthRate": sent[1]}
        return document

    def followers_document(self, members: Iterable[int]) -> dict[str, object]:
        """Return the followers of `/v2/stats/leader`, sorted by their IDs as text."""
        documents: dict[str, object] = {}
        for hex_id, member in sorted((f"{member:x}", member) for member in members):
            documents[hex_id] = self._followers.get(member, _Follower()).document()
        return documents

    def traffic(self, member: int) -> Mapping[type[Any], SentFrames]:
        """Return the statistics of the frames sent to a member, by frame type."""
        follower = self._followers.get(member)
        return {} if follower is None else follower.sent

    def round_trip_s(self, member: int) -> float:
        """Return the round trip of the last heartbeat to a member; 0 if there was none."""
        follower = self._followers.get(member)
        return 0.0 if follower is None else follower.round_trip_s

    def round_trips(self, member: int) -> Histogram:
        """Return the round trips of all heartbeats to a member, which only a leader sends."""
        return self._follower(member).round_trips

    def _follower(self, member: int) -> _Follower:
        follower = self._followers.get(member)
        if follower is None:
            follower = self._followers[member] = _Follower()
        return follower

    def _on_heartbeat_reply(self, member: int, now_ns: int) -> None:
        follower = self._followers.get(member)
        if follower is not None and follower.heartbeat_ns is not None:
            follower.round_trip_s = (now_ns - follower.heartbeat_ns) / 1e9
            follower.round_trips.observe(follower.round_trip_s)
            follower.heartbeat_ns = None

    def _on_append_reply(self, reply: AppendReply, now_ns: int) -> None:
        follower = self._followers.get(reply.sender)
        if follower is None or follower.sample is None or not reply.ok:
            return
        index, sent_ns = follower.sample
        if reply.index >= index:
            follower.record_latency((now_ns - sent_ns) / 1e6)
            follower.sample = None


def _payload_bytes(append: Append) -> int:
    return sum(len(entry.data) for entry in append.entries)
