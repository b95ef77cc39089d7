"""A full-screen display that restores the terminal's content on exit.

It is redrawn when the data changes or the window is resized.
"""

import asyncio
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from rich.console import Console, RenderableType
from rich.live import Live

from kvraft.lib.cli.sanitize import raw_terminal
from kvraft_cli.terminal import no_echo
lazy from kvraft_cli.context import Context

_READ_BYTES: Final = 1024


@contextmanager
def full_screen(
    context: Context, draw: Callable[[int, int], RenderableType]
) -> Iterator[Callable[[], None]]:
    """Fill the terminal with what `draw(width, height)` returns.

    Yields a function that redraws. `q` cancels the current task, as Ctrl-C does. So does SIGTERM,
    since the terminal has to be restored.
    """
    console = Console(file=raw_terminal(context.stdout))
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    assert task is not None
    with (
        _watch_quit_key(context, on_quit=task.cancel),
        Live(console=console, auto_refresh=False, screen=True) as live,
    ):

        def redraw() -> None:
            live.update(draw(*console.size), refresh=True)

        loop.add_signal_handler(signal.SIGWINCH, redraw)
        loop.add_signal_handler(signal.SIGTERM, task.cancel)
        try:
            yield redraw
        finally:
            loop.remove_signal_handler(signal.SIGWINCH)
            loop.remove_signal_handler(signal.SIGTERM)


@contextmanager
def _watch_quit_key(context: Context, on_quit: Callable[[], object]) -> Iterator[None]:
    if not context.stdin.isatty():
        yield
        return
    loop = asyncio.get_running_loop()
    keyboard = context.stdin.fileno()

    def read() -> None:
        typed = os.read(keyboard, _READ_BYTES)
        if not typed or b"q" in typed.lower():
            loop.remove_reader(keyboard)
            on_quit()

    with no_echo(context.stdin.buffer, by_key=True):
        loop.add_reader(keyboard, read)
        try:
            yield
        finally:
            loop.remove_reader(keyboard)
