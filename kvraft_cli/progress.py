"""A progress bar on stderr: on a terminal only, since logs have no use for one."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvraft_cli.context import Context


class Progress:
    """Calls say what is going on, and how much of how much is done; `total` may be unknown."""

    def __init__(self, context: Context, quiet: bool = False, per_second: float = 10) -> None:
        self._bar = None
        if not quiet and context.stderr.isatty():
            from rich.console import Console
            from rich.progress import Progress as Bar

            from kvraft.lib.cli.sanitize import raw_terminal

            console = Console(file=raw_terminal(context.stderr))
            self._bar = Bar(console=console, transient=True, refresh_per_second=per_second)
            self._task = self._bar.add_task("", total=None)
            self._bar.start()

    def __call__(self, what: str, done: float, total: float | None) -> None:
        if self._bar is not None:
            self._bar.update(self._task, description=what, completed=done, total=total)

    def close(self) -> None:
        if self._bar is not None:
            self._bar.stop()
