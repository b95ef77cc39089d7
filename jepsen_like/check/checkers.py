"""Runs all checkers on one history; each returns a `CheckResult`.

A checker that depends on another's result returns `unknown` without it, which is not a pass.
"""

from collections.abc import Callable

from jepsen_like.base import SECOND_NS, Violation
from jepsen_like.check.coverage import Coverage, merge
from jepsen_like.check.explain import Explanation, silent_indexes
from jepsen_like.check.gaps import check_despite_gaps
from jepsen_like.check.history import Evidence, Operation, Outcome
from jepsen_like.check.linearizability import BUDGET_STEPS
from jepsen_like.check.registers import search_registers
from jepsen_like.check.replay import check_converged, check_final_state, check_real_time, replay
from jepsen_like.check.responses import check_local_reads, check_reads
from jepsen_like.check.result import CheckResult, Verdict
from jepsen_like.check.ttls import ETCD_LATE_NS, LATE_NS, check_expiries, check_overdue
from jepsen_like.check.watches import check_watches
lazy from jepsen_like.check.model import Model


def check_history(evidence: Evidence, budget_steps: int = BUDGET_STEPS) -> list[CheckResult]:
    return _HistoryChecker(evidence, budget_steps).findings()


class _Undecided(Exception):
    """A checker cannot decide, usually because one that it depends on has failed."""


class _HistoryChecker:
    """Runs the checkers in the order of their dependencies."""

    def __init__(self, evidence: Evidence, budget_steps: int) -> None:
        self._evidence = evidence
        self._budget_steps = budget_steps
        self._completed: list[Operation] = [
            o for o in evidence.operations if o.outcome in (Outcome.OK, Outcome.REFUSED)
        ]
        self._coverage: Coverage | None = None
        self._explained: Explanation | None = None
        self._model: Model | None = None
        self._unseen: list[int] = []

    def findings(self) -> list[CheckResult]:
        checkers: dict[str, Callable[[], str]] = {
            "watchers": self._watchers,
            "order": self._order,
            "sight": self._sight,
            "replay": self._replay,
            "real time": self._real_time,
            "local reads": self._local_reads,
            "reads": self._reads,
            "watches": self._watches,
            "expiry": self._expiry,
            "final state": self._final_state,
            "convergence": self._convergence,
            "registers": self._registers,
            "progress": self._progress,
        }
        return [self._run_checker(name, checker) for name, checker in checkers.items()]

    def _run_checker(self, name: str, checker: Callable[[], str]) -> CheckResult:
        try:
            return CheckResult(Verdict.PASSED, checker(), name)
        except Violation as violation:
            rests = name in ("replay", "reads", "watches", "expiry", "final state")
            # A change that no watcher saw may explain the violation; see `gaps.py`.
            if rests and self._unseen:
                return CheckResult(
                    Verdict.UNKNOWN, f"despite unobserved changes: {violation}", name
                )
            return CheckResult(Verdict.FAILED, str(violation), name)
        except _Undecided as missing:
            return CheckResult(Verdict.UNKNOWN, str(missing), name)

    # --- what the others need ---------------------------------------------------------

    def _watchers(self) -> str:
        self._coverage = merge(self._evidence.sessions)
        return (
            f"{len(self._evidence.sessions)} sessions agree on {len(self._coverage.events)} events"
        )

    def _order(self) -> str:
        if self._coverage is None:
            raise _Undecided("watchers contradict each other")
        self._explained = Explanation(self._evidence.operations, self._coverage)
        return (
            f"{len(self._explained.by_index)} changes explained, "
            f"{self._explained.unknown_but_done()} of them of unknown outcome, "
            f"and {len(self._explained.expiries)} expiries"
        )

    def _sight(self) -> str:
        explained = self._explanation()
        finals = [read.store_index for read in self._evidence.finals]
        highest = max([operation.index for operation in self._completed] + finals, default=0)
        silent = silent_indexes(explained, highest)
        self._unseen = [index for index in silent if not explained.coverage.covers(index)]
        if self._unseen:
            check_despite_gaps(self._evidence, explained, self._unseen)
            raise _Undecided(
                f"{len(self._unseen)} of {highest} changes were not seen by any watcher"
            )
        return f"{len(silent)} of {highest} changes are internal to the server"

    def _replay(self) -> str:
        self._model = replay(self._explanation())
        return f"the model agrees with {len(self._completed)} responses"

    def _explanation(self) -> Explanation:
        if self._explained is None:
            raise _Undecided("there is no order of changes")
        return self._explained

    def _replayed(self) -> Model:
        if self._model is None:
            raise _Undecided("there is no state to compare with")
        return self._model

    # --- guarantees ---------------------------------------------------------------------

    def _real_time(self) -> str:
        check_real_time(self._explanation())
        return "index order matches real-time order"

    def _local_reads(self) -> str:
        check_local_reads(self._completed)
        incarnations = len({operation.member for operation in self._completed})
        return f"no member went back to an older state in {incarnations} process lifetimes"

    def _reads(self) -> str:
        reads = [operation for operation in self._completed if operation.request is None]
        check_reads(reads, self._replayed())
        return f"{len(reads)} reads show the state of their index"

    def _watches(self) -> str:
        check_watches(self._evidence.watches, self._replayed())
        events = sum(len(watch.events) for watch in self._evidence.watches)
        return f"{len(self._evidence.watches)} watches, {events} events, none missing"

    def _expiry(self) -> str:
        explained, model, evidence = self._explanation(), self._replayed(), self._evidence
        limit_ns = ETCD_LATE_NS if evidence.server == "etcd" else LATE_NS
        latest_ns = check_expiries(explained, model, evidence.moments, evidence.skew_ns, limit_ns)
        if evidence.finals:
            final_ns = min(final.at_ns for final in evidence.finals)
            check_overdue(explained, model, final_ns, evidence.skew_ns, limit_ns)
        return f"{len(explained.expiries)} expiries, the latest by {latest_ns / SECOND_NS:.1f} s"

    def _final_state(self) -> str:
        model = self._replayed()
        if not self._evidence.finals:
            raise _Undecided("no final state was recorded")
        for final in self._evidence.finals:
            check_final_state(model, final.document, [final.root])
        return f"the final state of {len(self._evidence.finals)} members matches the model"

    def _convergence(self) -> str:
        if not self._evidence.finals:
            raise _Undecided("no final state was recorded")
        check_converged(self._evidence.finals)
        return f"{len(self._evidence.finals)} members have the same final state"

    def _registers(self) -> str:
        results = search_registers(self._evidence.operations, budget_steps=self._budget_steps)
        for path, result in results.items():
            if result.verdict is Verdict.FAILED:
                raise Violation(f"{path.decode()}: {result.explanation}")
        unknown = [path for path, one in results.items() if one.verdict is Verdict.UNKNOWN]
        if unknown:
            raise _Undecided(
                f"no verdict within the budget on {len(unknown)} of {len(results)} keys"
            )
        steps = sum(result.steps for result in results.values())
        return f"{len(results)} keys are linearizable, found in {steps} steps"

    def _progress(self) -> str:
        written = sum(operation.request is not None for operation in self._acknowledged())
        if written < self._evidence.writes_expected:
            raise Violation(
                f"only {written} writes were acknowledged; a verdict needs "
                f"{self._evidence.writes_expected}"
            )
        return f"{written} writes were acknowledged"

    def _acknowledged(self) -> list[Operation]:
        return [operation for operation in self._completed if operation.outcome is Outcome.OK]
