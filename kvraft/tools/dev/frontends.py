"""Reads commands from a user at a terminal, or from a process through a pipe.

The `run` method of a frontend returns when the cluster should stop; `close` restores the terminal.
"""

import asyncio
import json
import threading
from collections.abc import Sequence
from typing import Final, TextIO

from kvraft.tools.dev.console import QUIT_COMMANDS, CommandResult, Console
from kvraft.tools.dev.terminal import Editor, Keyboard, Screen
lazy from kvraft.testing.control import AsyncCluster

# The limit on the length of a command from a pipe. Larger values can be set over HTTP.
LINE_MAX_BYTES: Final = 1 << 20

POLL_S: Final = 0.1
"""The delay until a new leader is reported."""
PROGRESS_NOTE_S: Final = 2.0
"""The interval between the notes that explain a long wait."""
_STDIN: Final = 0


class TerminalFrontend:
    """Executes typed commands, and reports changes of the cluster."""

    def __init__(self, cluster: AsyncCluster, screen: Screen, stdin: TextIO | None) -> None:
        self._cluster = cluster
        self._screen = screen
        self._console = Console(cluster, self._notify)
        self._lines: asyncio.Queue[str] = asyncio.Queue()
        self._output_lock = asyncio.Lock()
        """Held while a command runs, so that its result precedes the changes that it causes."""
        self._help_hint_shown = False
        self._editor = Editor(
            complete=self._console.complete,
            on_line=self._lines.put_nowait,
            on_completions=self._show_completions,
            on_eof=self._quit,
        )
        self._keyboard = Keyboard(
            stdin,
            on_ready=self._show_prompt,
            on_line=self._lines.put_nowait,
            on_eof=self._quit,
            on_keys=self._on_keys if screen.terminal else None,
        )

    async def run(self) -> None:
        self._keyboard.start()
        async with asyncio.TaskGroup() as tasks:
            reporting = tasks.create_task(self._report_changes())
            await self._run_commands()
            reporting.cancel()

    async def close(self) -> None:
        self._keyboard.stop()
        self._screen.leave_prompt()
        await self._console.close()

    def _show_prompt(self) -> None:
        if not self._help_hint_shown:
            self._help_hint_shown = True
            self._screen.line('Type "help" to list the commands.')
        self._screen.prompt()
        self._screen.show_input(self._editor.text, self._editor.cursor)

    def _on_keys(self, keys: str) -> None:
        self._editor.feed(keys)
        self._screen.show_input(self._editor.text, self._editor.cursor)

    def _show_completions(self, choices: Sequence[str]) -> None:
        self._screen.line("  ".join(choices))

    def _quit(self) -> None:
        self._lines.put_nowait(QUIT_COMMANDS[0])

    async def _run_commands(self) -> None:
        """Execute typed commands until `quit`."""
        while True:
            line = await self._lines.get()
            self._screen.echo_command(line)
            if line.strip() in QUIT_COMMANDS:
                return
            async with self._output_lock:
                explaining = asyncio.create_task(self._explain_wait(line))
                try:
                    result = await self._console.execute(line)
                finally:
                    explaining.cancel()
                if result.text:
                    self._screen.line(result.text)
            if self._lines.empty():
                self._screen.prompt()

    async def _explain_wait(self, line: str) -> None:
        while True:
            await asyncio.sleep(PROGRESS_NOTE_S)
            why = "" if self._cluster.leader else ": there is no leader"
            self._screen.note(f'still running "{line.strip()}"{why}')

    async def _notify(self, text: str) -> None:
        async with self._output_lock:
            self._screen.line(text)

    async def _report_changes(self) -> None:
        """Poll for failures and changes of leader or source; members publish no such events."""
        cluster = self._cluster
        leader = cluster.leader
        names = (*cluster.members, *cluster.observers)
        failures = {name: cluster.failure(name) for name in names}
        sources = {name: cluster.source(name) for name in cluster.observers}
        while True:
            await asyncio.sleep(POLL_S)
            async with self._output_lock:
                for name, reported in failures.items():
                    failures[name] = failure = cluster.failure(name)
                    if failure and failure != reported:
                        self._screen.line(self._screen.red(f"{name} has stopped: {failure}"))
                for name, followed in sources.items():
                    source = cluster.source(name)
                    # Report only a new source. It is None while the observer follows no member.
                    if source not in (followed, None):
                        sources[name] = source
                        self._screen.line(f"{name} follows {source}")
                if cluster.leader == leader:
                    continue
                leader = cluster.leader
                if leader is None:
                    self._screen.line(self._screen.red("no leader"))
                else:
                    self._screen.line(
                        f"{leader} is the leader in term {cluster.status(leader).term}"
                    )


class PipeFrontend:
    """Prints the status, then reads one command per line and responds with a line of JSON."""

    def __init__(self, cluster: AsyncCluster, screen: Screen, stdin: int = _STDIN) -> None:
        """`stdin`: the descriptor that commands are read from."""
        self._console = Console(cluster)
        self._screen = screen
        self._stdin = stdin
        self._lines: asyncio.Queue[bytes] = asyncio.Queue()
        self._responded = threading.Semaphore()
        self._closed = False

    async def run(self) -> None:
        self._respond(await self._console.execute("status"))
        loop = asyncio.get_running_loop()
        # The event loop cannot poll a regular file. A daemon thread does not delay the exit.
        threading.Thread(
            target=self._read_lines, args=(loop,), name="kvraft-dev", daemon=True
        ).start()
        while line := await self._lines.get():
            command = line.decode("utf-8", "replace").strip()
            if len(line) >= LINE_MAX_BYTES:
                self._respond(
                    CommandResult(f"line too long: it must be shorter than {LINE_MAX_BYTES} bytes")
                )
                return
            if command in QUIT_COMMANDS:
                self._respond(CommandResult("", {}))
                return
            self._respond(await self._console.execute(command))
            self._responded.release()

    async def close(self) -> None:
        self._closed = True
        self._responded.release()
        await self._console.close()

    def _respond(self, result: CommandResult) -> None:
        fields = result.fields
        response = {"ok": False, "error": result.text} if fields is None else {"ok": True, **fields}
        self._screen.line(json.dumps(response))

    def _read_lines(self, loop: asyncio.AbstractEventLoop) -> None:
        """Pass lines to the event loop, each only after the response to the previous one."""
        with open(self._stdin, "rb", closefd=False) as stdin:
            line = b"\n"
            while line:
                self._responded.acquire()
                if self._closed:
                    return
                line = stdin.readline(LINE_MAX_BYTES)
                try:
                    loop.call_soon_threadsafe(self._lines.put_nowait, line)
                except RuntimeError:  # the cluster has stopped meanwhile
                    return


type Frontend = TerminalFrontend | PipeFrontend
