"""Errors of a run that say whether, and when, `-watch` should retry it."""

from typing import Final

from kvraft.errors import CallerError, KvraftError

# The default delay before a retry with `-watch` or `-exec`, as in the original confd.
RETRY_S: Final = 2.0


class RunError(CallerError):
    """Retry after `retry_s`; if that is None, only a change of the keys starts another run."""

    def __init__(self, text: str, retry_s: float | None = None) -> None:
        super().__init__(text)
        self.retry_s = retry_s


class ReloadFailed(RunError):
    """The file is in place, but its service was not reloaded."""


class KeySkipped(RunError):
    """A key that matches `each` gets no file. This blocks neither its group nor `-exec`.

    Otherwise any client that may create such a key could stop all updates.
    """


def retry_delay_s(error: KvraftError) -> float | None:
    return error.retry_s if isinstance(error, RunError) else RETRY_S
