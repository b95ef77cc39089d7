"""The result of any check: of a checker, a workload, a simulated layer or a whole stage."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from jepsen_like.base import Violation

# A result shows only this many problems, because later ones usually have the same cause.
MAX_PROBLEMS: Final = 5


class Verdict(StrEnum):
    """Declared from worst to best. The values appear in reports and result files."""

    FAILED = "failed"
    UNKNOWN = "unknown"
    """The check could not decide, which is not a pass."""
    PASSED = "passed"
    SKIPPED = "skipped"

    @property
    def exit_status(self) -> int:
        return {Verdict.PASSED: 0, Verdict.FAILED: 1}.get(self, 3)


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """The worst verdict. Skipped checks do not count; with no other, the result is unknown."""
    found = set(verdicts) - {Verdict.SKIPPED}
    return next((verdict for verdict in Verdict if verdict in found), Verdict.UNKNOWN)


@dataclass(frozen=True)
class CheckResult:
    verdict: Verdict
    text: str
    """One sentence with the figures, or the reason for the failure."""
    checker: str = ""
    """The name of the check, where several results are listed together."""

    @classmethod
    def from_problems(cls, problems: Sequence[str], text: str, done: object) -> CheckResult:
        """Failed if there are problems, unknown if nothing was `done`, otherwise passed."""
        if problems:
            return cls(Verdict.FAILED, "; ".join(problems[:MAX_PROBLEMS]))
        return cls(Verdict.PASSED if done else Verdict.UNKNOWN, text)

    @classmethod
    def of(cls, check: Callable[[], str], checker: str = "") -> CheckResult:
        """Run a check that returns its summary or raises Violation."""
        try:
            return cls(Verdict.PASSED, check(), checker)
        except Violation as violation:
            return cls(Verdict.FAILED, str(violation), checker)
