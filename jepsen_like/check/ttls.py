"""Checks that no key expires early and, under a healthy leader, none expires late."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check.history import Moment, Operation, Outcome
lazy from jepsen_like.check.committed_log import Applied, CommittedLog
lazy from jepsen_like.check.explain import Explanation
lazy from jepsen_like.check.model import Model

# The manual's limits. The first needs an election, and a slow heartbeat raises the second.
EARLY_NS: Final = SECOND_NS // 4
SWEEP_NS: Final = SECOND_NS // 2
# By the manual, a TTL drifts with the leader's monotonic clock. No crystal is nearly this bad.
MAX_DRIFT_PPM: Final = 5_000
# a write that took long, one sync period, and a machine that does much else
LATE_NS: Final = 4 * SECOND_NS
# etcd promises no deadline for an expiry, and its one-shot watches lag far behind on a busy
# machine. So this limit only detects a key that never expires.
ETCD_LATE_NS: Final = 120 * SECOND_NS
# A leader is expected to expire keys again within this time after a fault.
RECOVERY_NS: Final = 10 * SECOND_NS


def drift_ns(ttl_ns: int) -> int:
    return ttl_ns * MAX_DRIFT_PPM // 1_000_000


def late_limit_ns(heartbeat_ns: int) -> int:
    return max(SWEEP_NS, heartbeat_ns * 3 // 2)


def check_ttls(
    operations: Iterable[Operation],
    agreed: CommittedLog,
    healthy_ns: int = -1,
    heartbeat_ns: int = 0,
    excuses: Callable[[int, int, int], bool] = lambda _early_ns, _from_ns, _until_ns: False,
) -> None:
    """No key expired before its TTL had passed since the client sent the request.

    From `healthy_ns` on and under one leader, none expired late. `excuses` returns whether
    wrong clocks may have taken so much from a TTL between two times.
    """
    # A directory keeps its version when its TTL changes, so the version identifies no write.
    requested: dict[tuple[bytes, int], tuple[Operation, int, Applied]] = {}
    # Any attempt of a repeated request may have been applied, so the first one counts.
    first_attempts: dict[bytes, Operation] = {}
    for operation in operations:
        first_attempts.setdefault(operation.tag, operation)
    for operation in first_attempts.values():
        for applied in agreed.by_tag.get(operation.tag, []) if operation.tag else []:
            request = operation.request
            if request is not None and request.ttl_seconds is not None:
                for change in applied.changes:
                    assert change.node is not None, "a removed key has no TTL"
                    due = change.path, change.node.expiration_ns
                    requested[due] = operation, request.ttl_seconds * SECOND_NS, applied
    for applied in agreed.entries:
        for change in applied.changes:
            if change.action != "expire" or change.previous is None:
                continue
            found = requested.get((change.path, change.previous.expiration_ns))
            if found is None:
                continue
            operation, ttl_ns, written = found
            lived_ns = applied.at_ns - operation.invoked_ns
            # An election may also happen between appending the expiry and committing it.
            has_one_leader = written.entry.term == applied.entry.term == applied.term
            early_ns = ttl_ns - lived_ns - drift_ns(ttl_ns) - (0 if has_one_leader else EARLY_NS)
            if early_ns > 0 and not excuses(early_ns, operation.invoked_ns, applied.at_ns):
                raise Violation(
                    f"expired after {lived_ns / SECOND_NS:.3f} s: {operation.describe()}"
                )
            # "TTLs and clocks" in docs/operations/failures.md: faults delay an expiry.
            if has_one_leader and 0 <= healthy_ns <= operation.invoked_ns:
                overdue_ns = applied.at_ns - written.at_ns - ttl_ns
                if overdue_ns > drift_ns(ttl_ns) + late_limit_ns(heartbeat_ns):
                    raise Violation(
                        f"expired {overdue_ns / SECOND_NS:.3f} s late: {operation.describe()}"
                    )


def check_expired(agreed: CommittedLog, paths: Iterable[bytes]) -> None:
    """Check that expired keys are gone once the cluster has been healthy for long enough."""
    for path in paths:
        node = agreed.model.nodes.get(path)
        if node is not None and node.expiration_ns:
            raise Violation(f"{path!r} has not expired although the cluster is healthy: {node}")


def check_expiries(
    explanation: Explanation, model: Model, moments: Sequence[Moment], skew_ns: int, limit_ns: int
) -> int:
    """Check expiries by the watchers' events, without the log; return the greatest lateness.

    `model` comes from `replay`: an expiration is the request's time plus the TTL. Lateness is a
    violation only if the request was acknowledged, and no fault was active or had just ended.
    """
    latest_ns = 0
    setters = _setters(explanation)
    for change in model.changes:
        seen = explanation.expiries.get(change.index)
        if seen is None or seen.at_ns < 0 or change.previous is None:
            continue
        due_ns = change.previous.expiration_ns
        setter = setters.get((change.path, due_ns))
        if setter is None:
            continue
        early_ns = due_ns - seen.at_ns
        if early_ns > EARLY_NS + skew_ns:
            raise Violation(f"expired {early_ns / SECOND_NS:.3f} s early: {setter.describe()}")
        if setter.outcome is Outcome.OK and not _disturbed(moments, setter, seen.at_ns):
            late_ns = -early_ns - (setter.ended_ns - setter.invoked_ns)
            latest_ns = max(latest_ns, late_ns)
            if late_ns > limit_ns + skew_ns:
                raise Violation(
                    f"expired {late_ns / SECOND_NS:.3f} s late, with no active fault: "
                    f"{setter.describe()}"
                )
    return latest_ns


def _setters(explanation: Explanation) -> dict[tuple[bytes, int], Operation]:
    """Key and expiration -> the operation that set it.

    Refreshes of unknown outcome are omitted: several of them cannot be distinguished.
    """
    found = {}
    for operation in explanation.by_index.values():
        request = operation.request
        if request is None or request.ttl_seconds is None:
            continue
        if operation.outcome is Outcome.OK or not request.refresh:
            due_ns = operation.invoked_ns + request.ttl_seconds * SECOND_NS
            found[operation.node_path, due_ns] = operation
    return found


def _disturbed(moments: Sequence[Moment], setter: Operation, until_ns: int) -> bool:
    from_ns = setter.invoked_ns - RECOVERY_NS
    return any(one.from_ns <= until_ns and from_ns <= one.until_ns for one in moments)


def check_overdue(
    explanation: Explanation, model: Model, final_ns: int, skew_ns: int, limit_ns: int
) -> None:
    """Check that no expired key remains after the final period without faults."""
    setters = _setters(explanation)
    for path, node in model.nodes.items():
        setter = setters.get((path, node.expiration_ns))
        if setter is None or setter.outcome is not Outcome.OK:
            continue
        overdue_ns = final_ns - node.expiration_ns - (setter.ended_ns - setter.invoked_ns)
        if overdue_ns > limit_ns + skew_ns:
            raise Violation(
                f"should have expired {overdue_ns / SECOND_NS:.3f} s ago, but still exists: "
                f"{setter.describe()}"
            )
