"""Keys with a TTL, some of them refreshed.

The checkers of the whole history verify that each key expires once, at the same index on all
members. This workload adds time limits that are tighter than those of `check/ttls.py` and hold
under clock faults too: no key expires before the TTL of its last acknowledged write or refresh,
less the allowed clock error, and after all faults keys expire promptly. Each key is written by one
client, is created once, and is left alone after a write of unknown outcome.
"""

import asyncio
import statistics
import time
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from functools import partial
from typing import Final

from jepsen_like.base import SECOND_NS
from jepsen_like.check.coverage import Session
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import ClientWorkload, Context, clients_of
from kvraft.core.store.request import Op, Request

CLIENTS: Final = 3
LIVE_KEYS: Final = 4  # per client
SHORTEST_S: Final = 1
LONGEST_S: Final = 3
LAST_KEYS: Final = 5
POLL_S: Final = 0.1


class Lease:
    """One key and its expected lifetime."""

    def __init__(self, path: bytes) -> None:
        self.path = path
        self.kept_ns = 0
        """The earliest time at which the key may expire."""
        self.until_ns = 0
        """The time at which the key should expire, if `certain`."""
        self.certain = True
        self.over = False
        """Its client no longer writes it."""

    def extend(self, operation: Operation) -> None:
        """Account for a write or refresh that was acknowledged, or may have been applied."""
        assert operation.request is not None
        assert operation.request.ttl_seconds is not None
        ttl_ns = operation.request.ttl_seconds * SECOND_NS
        if operation.outcome is Outcome.OK:
            self.kept_ns = operation.invoked_ns + ttl_ns
            self.until_ns = operation.ended_ns + ttl_ns
        elif operation.outcome is Outcome.UNKNOWN:
            self.kept_ns = min(self.kept_ns, operation.invoked_ns + ttl_ns)
            self.certain, self.over = False, True


class Ttl(ClientWorkload):
    def __init__(self, context: Context) -> None:
        super().__init__(context, clients_of(context, CLIENTS), self._act)
        self._leases: dict[bytes, Lease] = {}
        self._live: dict[int, list[Lease]] = defaultdict(list)
        self._last: list[Lease] = []
        self._problems: list[str] = []

    async def finish(self) -> None:
        """All keys end, and some new ones that nothing disturbs."""
        client = self._clients[0]
        for _ in range(LAST_KEYS):
            lease = self._new_lease()
            operation = await client.last_write(partial(_brief, lease.path, client))
            if operation.outcome is Outcome.OK:
                lease.extend(operation)
                self._last.append(lease)
        grace_s = LONGEST_S + self._context.late_s
        deadline_s = time.monotonic() + grace_s
        while left := await client.final_tree(self._context.root):
            if time.monotonic() > deadline_s:
                self._problems.append(
                    f"still present {grace_s:.0f} s after all faults ended: {sorted(left)[:5]}"
                )
                break
            await asyncio.sleep(POLL_S)

    def check(self) -> CheckResult:
        """Compare the time of each key's expiry with its TTL."""
        ends = expiry_times(self._context.recorder.sessions, self._leases)
        error_ns = round(self._context.clock_error_s * SECOND_NS)
        late_ns = round(self._context.late_s * SECOND_NS)
        problems = self._problems + check_not_early(self._leases, ends, error_ns)
        problems += check_not_late(self._last, ends, late_ns)
        if problems:
            return CheckResult(Verdict.FAILED, "; ".join(problems[:5]))
        late = [
            (ends[path] - lease.until_ns) / SECOND_NS
            for path, lease in self._leases.items()
            if lease.certain and lease.until_ns and path in ends
        ]
        if not late:
            return CheckResult(Verdict.UNKNOWN, "no key with a TTL has expired")
        text = (
            f"{len(ends)} keys expired, none early, each at one index; median delay "
            f"{statistics.median(late):.2f} s, maximum {max(late):.2f} s"
        )
        return CheckResult(Verdict.PASSED, text)

    async def _act(self, client: Client) -> None:
        rng = self._context.rng
        live = self._live[client.number]
        live[:] = [lease for lease in live if not lease.over]
        if len(live) < LIVE_KEYS and rng.random() < 0.4:
            lease = self._new_lease()
            live.append(lease)
            await self._change(client, lease, Request(Op.CREATE, lease.path, client.value()))
        elif live:
            lease = rng.choice(live)
            kind = rng.randrange(3)
            if kind == 0:
                await self._change(client, lease, Request(Op.UPDATE, lease.path, refresh=True))
            elif kind == 1:
                await self._change(client, lease, Request(Op.UPDATE, lease.path, client.value()))
            else:
                self._check_not_gone_early(lease, await client.read(lease.path, quorum=True))

    async def _change(self, client: Client, lease: Lease, request: Request) -> None:
        ttl_s = self._context.rng.randint(SHORTEST_S, LONGEST_S)
        operation = await client.write(request._replace(ttl_seconds=ttl_s))
        if operation.outcome is Outcome.FAILED and not lease.kept_ns:
            lease.over = True
        lease.extend(operation)
        self._check_not_gone_early(lease, operation)

    def _check_not_gone_early(self, lease: Lease, operation: Operation) -> None:
        """If the response says that the key is gone, check that its TTL had passed."""
        if operation.outcome is not Outcome.REFUSED:
            return
        lease.over = True
        error_ns = round(self._context.clock_error_s * SECOND_NS)
        if operation.ended_ns < lease.kept_ns - error_ns:
            self._problems.append(f"expired too early: {operation.describe()}")

    def _new_lease(self) -> Lease:
        lease = Lease(b"%b/t%06d" % (self._context.root, len(self._leases)))
        self._leases[lease.path] = lease
        return lease


def _brief(path: bytes, client: Client) -> Request:
    return Request(Op.CREATE, path, client.value(), ttl_seconds=SHORTEST_S)


def expiry_times(sessions: Iterable[Session], keys: Container[bytes]) -> dict[bytes, int]:
    """For each of these keys that has expired: when any server first reported that."""
    found: dict[bytes, int] = {}
    for session in sessions:
        for seen in session.events:
            if seen.document["action"] == "expire" and seen.key in keys:
                found[seen.key] = min(seen.at_ns, found.get(seen.key, seen.at_ns))
    return found


def check_not_early(
    leases: Mapping[bytes, Lease], ends: Mapping[bytes, int], error_ns: int
) -> list[str]:
    return [
        f"{path!r} expired {early_ns / SECOND_NS:.3f} s too early"
        for path, end_ns in ends.items()
        if (early_ns := leases[path].kept_ns - error_ns - end_ns) > 0
    ]


def check_not_late(leases: Iterable[Lease], ends: Mapping[bytes, int], late_ns: int) -> list[str]:
    """Find undisturbed keys that expired too late, or whose expiry was never reported."""
    problems = []
    for lease in leases:
        end = ends.get(lease.path)
        if end is None:
            problems.append(f"no expire event was delivered for {lease.path!r}")
        elif end - lease.until_ns > late_ns:
            late_s = (end - lease.until_ns) / SECOND_NS
            problems.append(f"{lease.path!r} expired {late_s:.3f} s late")
    return problems
