"""The result of a campaign: plain data in one JSON file, sufficient to render the report.

Times are seconds since the stage began, unless noted otherwise.
"""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from jepsen_like.check.perf import Slice
from jepsen_like.check.result import CheckResult, Verdict, worst
from jepsen_like.faults.fault import Injection

FORMAT: Final = 1


@dataclass
class Stage:
    fault: str
    row: int
    members: int
    seed: int
    verdict: Verdict
    reason: str = ""
    """Why it failed, is unknown, or was skipped."""
    seconds: float = 0.0
    strikes: list[Injection] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    """Operations by outcome: ok, refused, failed, unknown; and further figures by name."""
    availability: float = 0.0
    """Share of the tenths of a second, faults included, that saw an acknowledged write."""
    longest_gap_s: float = 0.0
    """Longest time without an acknowledged write."""
    recovered_s: float = 0.0
    """From the end of the last fault to the next acknowledged write."""
    slices: list[Slice] = field(default_factory=list)
    latencies_ms: dict[str, list[float]] = field(default_factory=dict)
    """Kind of operation -> p50, p90, p99 and maximum latency of the successful ones."""
    verdicts: list[CheckResult] = field(default_factory=list)
    kept: str = ""
    """Directory with data, logs and history, where they were kept."""
    again: str = ""
    """The command line that repeats it."""
    build: str = ""
    """The build that the members reported, plain or compiled; empty if it was not checked."""


@dataclass
class Campaign:
    command: str
    seed: int
    began: str
    """Wall time, ISO 8601, UTC."""
    seconds: float
    environment: dict[str, str]
    """Machine, kernel, Python, commit, versions, what the probes found."""
    stages: list[Stage]
    format: int = FORMAT

    def verdict(self) -> Verdict:
        """The worst of all stages; skipped ones do not count, and none at all prove nothing."""
        return worst(stage.verdict for stage in self.stages)


def save(campaign: Campaign, path: Path) -> None:
    path.write_text(json.dumps(asdict(campaign), indent=1) + "\n", "utf-8")


def load(path: Path) -> Campaign:
    """Read a result file. Raises ValueError if it is malformed or has another format."""
    try:
        document = json.loads(path.read_text("utf-8"))
        if not isinstance(document, dict) or document.get("format") != FORMAT:
            raise ValueError(f"expected format {FORMAT}")
        stages = [_stage(record) for record in document.pop("stages")]
        return Campaign(stages=stages, **document)
    except KeyError as error:
        raise ValueError(f"{path} is not a campaign result: {error} is missing") from None
    except (ValueError, TypeError, AttributeError) as error:
        raise ValueError(f"{path} is not a campaign result: {error}") from None


def _stage(record: dict[str, Any]) -> Stage:
    record["strikes"] = [Injection(**each) for each in record["strikes"]]
    record["slices"] = [Slice(**each) for each in record["slices"]]
    record["verdict"] = Verdict(record["verdict"])
    record["verdicts"] = [
        CheckResult(Verdict(each["verdict"]), each["text"], each["checker"])
        for each in record["verdicts"]
    ]
    return Stage(**record)
