"""Detects silent corruption by comparing the data of running members.

Periodically, and soon after a member has restarted, the leader has all members compute a digest of
their store after the same entry (see `replica.digests`). A member whose digest differs from the
majority's stops with advice, as it would serve wrong data. Without a majority all members continue,
and the leader logs the mismatch.

A digest is computed like a snapshot: from a frozen view, in slices of a millisecond with pauses in
between. An application's state machine computes its own, if it has the method `digest`. A member
accepts a verdict only from the leader of the current term.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable, Mapping, Set
from hashlib import sha256
from typing import Final

from kvraft.core.ids import format_id
from kvraft.core.replica.digests import (
    STORE_DIGEST_BYTES,
    CheckFrame,
    CheckReport,
    CheckVerdict,
    DigestComparison,
    compare_digests,
    covers_machine,
    digests_to_compare,
)
from kvraft.core.store import limits as store_limits
from kvraft.errors import StorageError
from kvraft.lib.program.logs import DedupLogger, logger
from kvraft.lib.program.process import fatal_errors, report_failure
from kvraft.server.monitoring.status import status_of
from kvraft.server.runtime.frames import CHECK_DIGEST_BYTES
lazy from kvraft.core.replica.outcomes import MemberInfo
lazy from kvraft.core.replica.replica import Replica
lazy from kvraft.core.store.snapshot import SnapshotView
lazy from kvraft.core.store.store import Store
lazy from kvraft.server.monitoring.metrics import Metrics

# Computing a digest pauses this long after each snapshot chunk. A chunk takes about 1 ms, so the
# digest uses about a fifth of the event loop's time.
CHECK_PAUSE_S: Final = 0.004
# A snapshot chunk up to this size is hashed on the event loop, which takes about 0.1 ms. A larger
# chunk is hashed in a thread.
CHECK_INLINE_BYTES: Final = 64 << 10
# The leader waits at most this long for all digests. A million keys take about 10 s.
CHECK_TIMEOUT_S: Final = 120
# Once the first digest has arrived, the leader waits for the others as long as the first took, plus
# this time. So a member that has stopped does not delay the check for long.
CHECK_GRACE_S: Final = 10
# The leader looks for restarted members at this interval, and starts a check if it finds one. The
# interval is short because a member serves corrupt data until a check stops the member.
RESTART_POLL_S: Final = 5.0

_log = logger("etcdserver")
_LOGGED_DIGITS = 16
_MACHINE_ADVICE = (
    "the keys are equal, but the state machines differ: check that apply() is deterministic, that "
    "restore() restores the whole state, and that digest() is the same in all versions"
)


class Diverged(StorageError):
    """This member's data differs from that of the majority."""

    def __init__(self, at: int, own: bytes, majority: bytes) -> None:
        advice = "and check this machine's memory and disk"
        if covers_machine(majority):
            advice = f"and fix the application; {_MACHINE_ADVICE}"
        own = own[: len(majority)]
        super().__init__(
            "data corruption detected: this member's data differs from the majority's at log "
            f"index {at} (digest {_abbreviate(own)}, expected {_abbreviate(majority)}), so it is "
            "stopping. If the other members started empty, it may have the only copy of your keys. "
            "If they have your keys, remove it from the cluster, move its data directory aside, "
            f"add it again, {advice}"
        )


class _Comparison:
    """One comparison that this member runs as the leader."""

    def __init__(self, number: int, term: int, expected: Set[int]) -> None:
        self.number = number
        self.term = term
        self.expected = expected
        self.at = 0
        self.reports: dict[int, CheckReport] = {}
        self._first_report = asyncio.Event()
        self._all_reports = asyncio.Event()

    def add_report(self, report: CheckReport) -> None:
        if report.sender in self.expected:
            self.reports[report.sender] = report
            self._first_report.set()
        if len(self.reports) == len(self.expected):
            self._all_reports.set()

    def end(self) -> None:
        self._first_report.set()
        self._all_reports.set()

    async def wait(self) -> None:
        """Wait for all reports, but only briefly for a member that has stopped meanwhile."""
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        ends_s = began_s + CHECK_TIMEOUT_S
        with contextlib.suppress(TimeoutError):  # late members are not compared
            async with asyncio.timeout_at(ends_s) as timeout:
                await self._first_report.wait()
                first_s = now_s()
                grace_s = CHECK_GRACE_S + first_s - began_s
                timeout.reschedule(min(ends_s, first_s + grace_s))
                await self._all_reports.wait()


class CorruptionCheck:
    """The checks of one member, as the leader and as any member; implements `CheckListener`."""

    def __init__(
        self,
        replica: Replica,
        metrics: Metrics,
        *,
        version: str,
        connected: Callable[[], Set[int]],
        wake: Callable[[], None],
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        """Register as the replica's check listener.

        `connected` returns the reachable members; `wake` schedules the replica's work.
        """
        self._replica = replica
        self._metrics = metrics
        self._version = version.encode()[:CHECK_DIGEST_BYTES]
        self._connected = connected
        self._wake = wake
        self._on_fatal = on_fatal
        self._own_id = status_of(replica).member_id
        self._random = random.SystemRandom()
        self._comparison: _Comparison | None = None
        self._digest_task: asyncio.Task[None] | None = None
        self._timer: asyncio.Task[None] | None = None
        self._last_report: CheckReport | None = None  # this member's last report
        self._digest_problems = DedupLogger(_log)
        replica.checks = self

    def start(self, interval_s: float) -> None:
        """As the leader, compare the members' data at this interval, and after restarts."""
        self._timer = asyncio.create_task(
            self._compare_regularly(interval_s), name="corruption-check"
        )
        report_failure(self._timer, self._on_fatal)

    async def stop(self) -> None:
        """Stop comparing, and cancel the digest in progress."""
        running = [task for task in (self._timer, self._digest_task) if task is not None]
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    # --- as the leader ----------------------------------------------------------------------

    async def _compare_regularly(self, interval_s: float) -> None:
        replica = self._replica
        now_s = asyncio.get_running_loop().time
        # A term above 1 suggests that this member has restarted. The loop below could miss that
        # restart, because the member may not have read the member list from its log yet.
        is_restarted = status_of(replica).term > 1
        members, due_s = replica.members, now_s() + interval_s
        while True:
            await asyncio.sleep(min(RESTART_POLL_S, due_s - now_s()))
            # Each start publishes the member's URLs, which replaces `members`.
            before, members = members, replica.members
            is_restarted |= members is not before and _published(members) == _published(before)
            if is_restarted or now_s() >= due_s:
                await self.compare()
                is_restarted, due_s = False, now_s() + interval_s

    async def compare(self) -> DigestComparison | None:
        """As the leader, compare the members' data now; None if there is nothing to compare."""
        status = status_of(self._replica)
        members = {*status.voters, *status.learners}
        expected = {self._own_id, *(members & self._connected())}
        if not status.is_leader or len(expected) < 2 or self._comparison is not None:
            return None
        number = self._random.getrandbits(63)
        comparison = self._comparison = _Comparison(number, status.term, expected)
        try:
            with fatal_errors(self._on_fatal):
                if not self._replica.propose_check(number):
                    return None
            self._wake()
            await comparison.wait()
        finally:
            self._comparison = None
        return self._conclude(comparison) if self._is_leader_in(comparison.term) else None

    def _is_leader_in(self, term: int) -> bool:
        status = status_of(self._replica)
        return status.is_leader and status.term == term

    def _conclude(self, comparison: _Comparison) -> DigestComparison | None:
        own = comparison.reports.get(self._own_id)
        if own is None:
            return None
        # The same data may look different to another version of this program.
        reported = {
            member: report.digest
            for member, report in comparison.reports.items()
            if report.at == own.at and report.version == own.version
        }
        if len(reported) < 2:
            return None
        digests = digests_to_compare(reported)
        voters = status_of(self._replica).voters
        result = compare_digests(digests, voters)
        self._metrics.checks += 1
        if not result.deviating:
            self._metrics.check_index = own.at
            _log.debug(
                "corruption check passed: %d members have the same data at log index %d",
                len(digests),
                own.at,
            )
        else:
            self._metrics.check_failures += 1
            self._log_mismatch(result, digests, own.at)
        if result.majority is not None:
            self._send_verdicts(result, own, result.majority)
        return result

    def _log_mismatch(self, result: DigestComparison, digests: dict[int, bytes], at: int) -> None:
        listing = ", ".join(
            f"{format_id(m)} has {_abbreviate(d)}" for m, d in sorted(digests.items())
        )
        if any(map(covers_machine, digests.values())):
            listing += f"; {_MACHINE_ADVICE}"
        if result.majority is None:
            _log.critical(
                "the members' data differs at log index %d, and no digest has a majority: %s; "
                "all members keep running; save each with kvraft backup --local, and decide which "
                "member to trust; then remove the others, move their data aside, and add them "
                "again",
                at,
                listing,
            )
            return
        for member in result.deviating:
            _log.critical(
                "the data of member %s differs from the majority's at log index %d (%s), so that"
                " member must stop; remove it from the cluster, move its data aside, and add it "
                "again",
                format_id(member),
                at,
                listing,
            )

    def _send_verdicts(self, result: DigestComparison, own: CheckReport, majority: bytes) -> None:
        term = status_of(self._replica).term
        for member in (*result.agreeing, *result.deviating):
            agrees = member in result.agreeing
            if member != self._own_id:
                self._replica.post(
                    CheckVerdict(member, self._own_id, term, own.number, own.at, agrees, majority)
                )
        self._wake()
        if self._own_id in result.deviating:
            self._on_fatal(Diverged(own.at, own.digest, majority))

    # --- as any member ----------------------------------------------------------------------

    def reached(self, number: int, at: int, store: Store) -> None:
        if status_of(self._replica).leader == 0:
            # No leader is known to send the digest to, as when the log is replayed after a restart.
            return
        if self._digest_task is not None:
            self._digest_task.cancel()
        view = store.snapshot(comparable=True)
        self._digest_task = asyncio.create_task(
            self._digest(number, at, view, self._machine_digest(store)), name="corruption-digest"
        )
        # The callback closes the view even if the task is canceled before it begins.
        self._digest_task.add_done_callback(lambda _: view.close())
        report_failure(self._digest_task, self._on_fatal)

    def leader_changed(self) -> None:
        if self._comparison is not None and not self._is_leader_in(self._comparison.term):
            self._comparison.end()

    def _machine_digest(self, store: Store) -> bytes:
        """Hash the result of the state machine's `digest`; empty if there is none."""
        method = getattr(store.machine, "digest", None)
        try:
            value = method() if callable(method) else None
            if isinstance(value, str | int):
                value = str(value).encode()
            digest = b"" if value is None else sha256(value).digest()
        except Exception as error:  # application code may raise anything
            self._digest_problems.update(
                f"the corruption check omits the state machine: digest() failed with {error!r};"
                " it must return bytes, a string, an integer or None"
            )
            return b""
        self._digest_problems.update()
        return digest

    async def _digest(self, number: int, at: int, view: SnapshotView, of_machine: bytes) -> None:
        total = sha256()
        for chunk in view.chunks(store_limits.SNAPSHOT_CHUNK_NODES):
            if len(chunk) > CHECK_INLINE_BYTES:
                await asyncio.to_thread(total.update, chunk)
            else:
                total.update(chunk)
            await asyncio.sleep(CHECK_PAUSE_S)
        status = status_of(self._replica)
        digest = total.digest() + of_machine
        report = CheckReport(
            status.leader, self._own_id, status.term, number, at, digest, self._version
        )
        self._last_report = report
        if status.leader == self._own_id:
            self.received(report)
        elif status.leader:
            self._replica.post(report)
            self._wake()

    def received(self, frame: CheckFrame) -> None:
        if isinstance(frame, CheckReport):
            if self._comparison is not None and frame.number == self._comparison.number:
                self._comparison.add_report(frame)
            return
        status = status_of(self._replica)
        own = self._last_report
        if frame.sender != status.leader or frame.term != status.term or own is None:
            return
        if (frame.number, frame.at) != (own.number, own.at):
            return
        if frame.digest in (own.digest, own.digest[:STORE_DIGEST_BYTES]):
            self._metrics.check_index = own.at
        elif not frame.agrees:
            self._metrics.check_failures += 1
            self._on_fatal(Diverged(own.at, own.digest, frame.digest))


def _published(members: Mapping[int, MemberInfo]) -> set[int]:
    """The members that have started at least once."""
    return {member for member, info in members.items() if info.client_urls}


def _abbreviate(digest: bytes) -> str:
    return digest[-STORE_DIGEST_BYTES:].hex()[:_LOGGED_DIGITS]
