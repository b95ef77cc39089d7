"""Reports unexpected errors of background work that a process can outlive.

They go to the event loop's exception handler, which logs them, and ends a daemon that is out of
memory. Work without which the process must stop uses `process.report_failure` instead.
"""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from kvraft.lib.program.process import report_failure


@contextmanager
def log_errors(name: str) -> Iterator[None]:
    """Log and suppress an exception, so that one round or item does not end the others."""
    try:
        yield
    except Exception as error:
        _report(name, error)


def logged_task(work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
    """Start a task whose failure is logged at once.

    asyncio logs it only when the task is freed, and never if its owner has called `cancel`.
    """
    task = asyncio.create_task(work, name=name)
    report_failure(task, partial(_report, name))
    return task


def _report(name: str, error: BaseException) -> None:
    context = {"message": f"unexpected error in {name}", "exception": error}
    asyncio.get_running_loop().call_exception_handler(context)
