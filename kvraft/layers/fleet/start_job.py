"""The reasons why an inactive unit has not run. Pure, and quick to import for runners."""

from enum import StrEnum
from typing import Final


class StartJob(StrEnum):
    """What became of a unit's start. Without it, a unit that has not run looks like a finished one.

    The values are stored in the registry as `startJob`. The failures have systemd's names.
    """

    # No obstacle is reported, and the field is not stored. That does not prove a run: fleet's own
    # daemon reports nothing else.
    UNREPORTED = ""
    # The start is waiting for the units that are ordered before this one.
    QUEUED = "queued"
    # The other states are final; `START_FAILURES` explains each.
    DEPENDENCY = "dependency"
    ASSERT = "assert"
    TIMEOUT = "timeout"
    CANCELED = "canceled"

    @classmethod
    def parse(cls, text: str) -> StartJob:
        """Return `UNREPORTED` for other results, such as `done` or those of a later release."""
        try:
            return cls(text)
        except ValueError:
            return cls.UNREPORTED


START_FAILURES: Final = {
    StartJob.DEPENDENCY: "a unit that it requires has failed or is not running",
    StartJob.ASSERT: "an assertion in its unit file failed",
    StartJob.TIMEOUT: "it timed out",
    StartJob.CANCELED: "its start was canceled",
}
"""The results of a start that no exit status shows, each with its explanation."""
