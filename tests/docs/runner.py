"""Runs all blocks of a page in order, and reports where the real output differs."""

import contextlib
import os
import re
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from tests.docs import markdown
from tests.docs.markdown import DOES_NOT_WATCH, RUNNABLE, Block, Page, Typed, same
from tests.docs.playground import CLIENT_PORTS, Playground, Ports, watchers_at
from tests.docs.programs import Programs
from tests.docs.shell import Screen, Shell, ShellError, Terminal

ROOT: Final = Path(__file__).parent.parent.parent
PAGES_ROOT = ROOT  # page names are relative to this directory
COMMAND_TIMEOUT_S: Final = 180.0
STARTED_TIMEOUT_S: Final = 30.0  # for a server's startup output, or for a watch to open
PRINTED_TIMEOUT_S: Final = 20.0  # for the output of another terminal or a background job
BACKGROUND_TIMEOUT_S: Final = 5.0  # short, because a background job may never exit
POLL_S: Final = 0.01
UNRECORDED: Final = "has not recorded as committed"  # a note of `kvraft log`


@dataclass
class Report:
    """The outcome of a page's blocks; `replaced` are the edits that `--update` makes."""

    ran: int = 0
    left_out: list[str] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)
    # first line (from 0), line after the last, the replacement lines
    replaced: list[tuple[int, int, list[str]]] = field(default_factory=list)


def pages() -> list[Path]:
    """All pages whose examples are run."""
    made = ROOT / "docs" / "_build"
    found = [p for p in (ROOT / "docs").rglob("*.md") if made not in p.parents]
    return [ROOT / "README.md", ROOT / "jepsen_like" / "README.md", *sorted(found)]


def run_page(path: Path, playground: Playground, *, update: bool = False) -> Report:
    """Run a page; with `update`, replace the output that it shows by the real output."""
    text = path.read_text("utf-8")
    page = markdown.parse(text)
    report = Report()
    if any(is_run(page, block) for block in page.blocks):
        with tempfile.TemporaryDirectory(prefix="kvraft-page-") as directory:
            ports = Ports({})
            if page.mark != "own servers":
                playground.stop()
                ports = playground.ports()
            run = _Run(path, Path(directory), ports, report)
            try:
                for block in page.blocks:
                    run.block(page, block)
                run.finish()
            finally:
                run.close()
    else:
        _count_left_out(page, report)
    if update and report.replaced:
        path.write_text(_rewritten(text, report), "utf-8")
    return report


def is_run(page: Page, block: Block) -> bool:
    left_out = page.mark == "not run" or block.mark == "not run"
    return not left_out and block.language in RUNNABLE


def _count_left_out(page: Page, report: Report) -> None:
    for block in page.blocks:
        if block.language in RUNNABLE:
            report.left_out.append(block.argument if block.mark == "not run" else page.argument)


def _rewritten(text: str, report: Report) -> str:
    lines = text.split("\n")
    for start, end, new in sorted(report.replaced, reverse=True):
        lines[start:end] = new
    return "\n".join(lines)


def _wrap_kvraftctl(directory: Path) -> None:
    """Raise kvraftctl's timeouts: password hashing is slow on a busy machine."""
    directory.mkdir()
    program = directory / "kvraftctl"
    real = Path(sys.executable).with_name("kvraftctl")
    program.write_text(f'#!/bin/sh\nexec {real} --timeout 10s --total-timeout 20s "$@"\n')
    program.chmod(0o755)


@dataclass
class _Pending:
    """A command whose output is still to come, and the line at which the page shows it."""

    line: int
    typed: Typed
    screen: Screen


@dataclass
class _Waiting:
    """A block in another terminal; `watchers` is the number of watches before it started."""

    shell: Shell
    pending: _Pending
    watchers: int


class _Run:
    """The state of one running page."""

    def __init__(self, path: Path, directory: Path, ports: Ports, report: Report) -> None:
        self._path = path
        self._directory = directory
        self._ports = ports
        self._report = report
        self._shell: Shell | None = None
        self._programs: Programs | None = None
        self._servers: list[Terminal] = []
        self._left: list[Shell] = []
        self._waiting: list[_Waiting] = []
        self._background: list[_Pending] = []
        # curl prints a progress meter when it writes to a pipe, but not on a reader's terminal.
        (directory / ".curlrc").write_text("silent\nshow-error\n")
        self._wrappers = directory / ".patient"
        _wrap_kvraftctl(self._wrappers)

    def close(self) -> None:
        """Stop everything the page has started."""
        if self._programs is not None:
            self._programs.close()
        for shell in (self._shell, *self._left, *(waiting.shell for waiting in self._waiting)):
            if shell is not None:
                shell.close()
        for server in self._servers:
            server.close()

    def block(self, page: Page, block: Block) -> None:
        """Run one block according to its mark."""
        if block.mark == "file":
            text = self._ports.to_real("\n".join(block.text) + "\n")
            target = self._directory / block.argument
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_text(text, "utf-8")
            self._report.ran += 1
            return
        if block.language not in RUNNABLE:
            return
        if not is_run(page, block):
            self._report.left_out.append(block.argument or page.argument)
            return
        self._report.ran += 1
        if block.mark == "another terminal":
            self._begin(block)
            return
        if block.mark == "stays":
            self._serve(block)
        elif block.mark == "typed there":
            self._type(block)
        elif block.language == "python":
            self._program(block)
        else:
            self._console(block)
        self._finish_waiting()

    def finish(self) -> None:
        """Check the output that is still pending at the end of the page."""
        self._finish_waiting()
        self._check_background()

    # --- shells ---------------------------------------------------------------------------

    def _new_shell(self) -> Shell:
        return Shell(self._directory, self._environment())

    def _environment(self) -> dict[str, str]:
        binaries = str(Path(sys.executable).parent)
        url = self._ports.url(2379)
        return {
            "PATH": os.pathsep.join((str(self._wrappers), binaries, os.environ.get("PATH", ""))),
            "HOME": str(self._directory),
            "LANG": "C.UTF-8",
            "TERM": "dumb",
            "COLUMNS": "80",
            "ETCDCTL_ENDPOINTS": url,
            "PYTHONPATH": str(ROOT),
            # Otherwise a page's pytest deletes the files of earlier test runs, which takes minutes.
            "PYTEST_DEBUG_TEMPROOT": str(self._wrappers),
        }

    def _console(self, block: Block) -> None:
        if self._shell is None:
            self._shell = self._new_shell()
        if block.language == "sh":
            self._script(self._shell, block)
            return
        line = block.line
        for typed in markdown.typed(block):
            ended = self._run_typed(self._shell, typed.command, line + 1)
            line += len(typed.shown)
            if ended is not None:
                self._check_output(_Pending(line, typed, ended[1]))
            line += len(typed.expected)
        self._check_background()

    def _run_typed(self, shell: Shell, command: str, line: int) -> tuple[int, Screen] | None:
        """Run a command, and repeat `kvraft log` while it omits the last write.

        A member records its commit index at the next tick. A reader cannot type that quickly.
        """
        ended: tuple[int, Screen] | None = None

        def omits_nothing() -> bool:
            nonlocal ended
            ended = self._run_in(shell, command, line)
            return ended is None or UNRECORDED not in "\n".join(ended[1].lines())

        _until(omits_nothing, PRINTED_TIMEOUT_S)
        return ended

    def _script(self, shell: Shell, block: Block) -> None:
        ended = self._run_in(shell, "\n".join(block.text), block.line)
        if ended is None:
            return
        status, screen = ended
        if status != 0:
            printed = "\n".join(self._printed(screen))
            self._fail(block.line, f"exit code {status}\n{printed}")
        _until(lambda: _is_finished(screen), BACKGROUND_TIMEOUT_S)

    def _run_in(self, shell: Shell, command: str, line: int) -> tuple[int, Screen] | None:
        try:
            return shell.run(self._ports.to_real(command), COMMAND_TIMEOUT_S)
        except ShellError as error:
            self._fail(line, str(error))
            self._left.append(shell)
            self._shell = self._new_shell()
            return None

    def _check_output(self, pending: _Pending) -> None:
        """Compare a command's output: now if it is complete, otherwise at the end of the block."""
        if not _is_finished(pending.screen):
            self._background.append(pending)
            self._await(pending, BACKGROUND_TIMEOUT_S)
            return
        self._compare(pending.line, pending.typed, self._printed(pending.screen))

    def _check_background(self) -> None:
        """Compare the output of background jobs; those still running are compared again later."""
        still_running = []
        for pending in self._background:
            self._await(pending, PRINTED_TIMEOUT_S)
            finished = _is_finished(pending.screen)
            matches = self._compare(pending.line, pending.typed, self._printed(pending.screen))
            if matches and not finished:
                still_running.append(pending)
        self._background = still_running

    def _await(self, pending: _Pending, timeout_s: float) -> None:
        """Wait until a command has printed what the page shows, or can print nothing more."""

        def shown() -> bool:
            finished = _is_finished(pending.screen)
            return finished or same(pending.typed.expected, self._printed(pending.screen))

        _until(shown, timeout_s)

    def _printed(self, screen: Screen) -> list[str]:
        return self._ports.to_documented(screen.lines())

    # --- other terminals ------------------------------------------------------------------

    def _begin(self, block: Block) -> None:
        """Start a command in another terminal, and wait until its watch is open."""
        watchers = self._watchers()
        shell = self._new_shell()
        (typed,) = markdown.typed(block)
        screen = shell.begin(self._ports.to_real(typed.command))
        pending = _Pending(block.line + len(typed.shown), typed, screen)
        self._waiting.append(_Waiting(shell, pending, watchers))
        if block.argument == DOES_NOT_WATCH:
            return

        def begun() -> bool:
            return self._watchers() > watchers or shell.ended() is not None

        if not _until(begun, STARTED_TIMEOUT_S):
            self._fail(block.line, f"does not watch within {STARTED_TIMEOUT_S:g} s")

    def _watchers(self) -> int:
        """The number of open watches at all members."""
        total = 0
        for port in CLIENT_PORTS:
            with contextlib.suppress(OSError, TypeError, KeyError):  # there may be fewer members
                total += watchers_at(self._ports.url(port))
        return total

    def _finish_waiting(self) -> None:
        """Check the output of the other terminals, and close them."""
        for waiting in self._waiting:
            pending = waiting.pending
            self._await(pending, PRINTED_TIMEOUT_S)
            self._compare(pending.line, pending.typed, self._printed(pending.screen))
            waiting.shell.close()
        for waiting in self._waiting[:1]:  # members take a moment to notice
            _until(partial(self._has_watchers, waiting.watchers), STARTED_TIMEOUT_S)
        self._waiting.clear()

    def _has_watchers(self, number: int) -> bool:
        return self._watchers() <= number

    def _shows(self, server: Terminal, expected: list[str]) -> bool:
        return same(expected, self._ports.to_documented(server.peek()))

    def _serve(self, block: Block) -> None:
        """Start a server: its block shows its startup output."""
        (typed,) = markdown.typed(block)
        command = self._ports.to_real(typed.command)
        is_dev = re.search(r"\bkvraft dev\b(?!.*--client-port)", command)
        if is_dev:
            command += " --client-port 0"  # the default ports may be in use
        server = Terminal(self._directory, self._environment(), command)
        self._servers.append(server)

        def shown() -> bool:
            lines = server.peek()
            self._ports.learn(typed.expected, lines)
            if is_dev:  # the page may omit the banner's row of the first member
                first = [line for line in lines if line.startswith("  m1  ")]
                self._ports.learn(["http://127.0.0.1:2379"], first)
            return same(typed.expected, self._ports.to_documented(lines))

        _until(shown, STARTED_TIMEOUT_S)
        printed = self._ports.to_documented(server.output())
        self._compare(block.line + len(typed.shown), typed, printed)
        if self._shell is not None:  # the endpoint may have changed
            self._left.append(self._shell)
            self._shell = None

    def _type(self, block: Block) -> None:
        """Type into the server that was started last."""
        server = self._servers[-1]
        server.output()
        line = block.line
        for typed in markdown.typed(block, prompt="> "):
            server.type(typed.command)
            _until(partial(self._shows, server, typed.expected), PRINTED_TIMEOUT_S)
            line += len(typed.shown)
            printed = self._ports.to_documented(server.output())
            self._compare(line, typed, printed)
            line += len(typed.expected)

    # --- programs -------------------------------------------------------------------------

    def _program(self, block: Block) -> None:
        if self._programs is None:
            self._programs = Programs(self._path.name)
        source = self._ports.to_real("\n".join(block.text))
        ended_by, lines = self._programs.run(source, block.first_text_line)
        wanted = block.argument if block.mark == "fails" else ""
        printed = self._ports.to_documented(lines)
        if ended_by != wanted:
            self._fail(block.line, "\n".join([f"ended by {ended_by or 'nothing'}", *printed]))
            return
        if wanted:
            return
        if block.output is not None:
            typed = Typed("", [], block.output.text)
            self._compare(block.output.line, typed, printed)
        elif printed:
            end = block.line + len(block.text) + 1
            self._fail(block.line, "prints what the page does not show:\n" + "\n".join(printed))
            self._report.replaced.append((end, end, ["", "```text", *printed, "```"]))

    # --- results --------------------------------------------------------------------------

    def _compare(self, line: int, typed: Typed, printed: list[str]) -> bool:
        if same(typed.expected, printed):
            return True
        new = [text.rstrip() for text in printed]
        self._report.replaced.append((line, line + len(typed.expected), new))
        self._fail(
            line,
            "\n".join(
                [*typed.shown, "--- the page shows", *typed.expected, "--- actual output", *printed]
            ),
        )
        return False

    def _fail(self, line: int, what: str) -> None:
        self._report.wrong.append(f"{self._path.relative_to(PAGES_ROOT)}:{line}: {what}")


def _is_finished(screen: Screen) -> bool:
    """Whether the command and all of its background jobs have exited."""
    screen.lines()
    return screen.closed


def _until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Wait for the condition; return whether it became true before the timeout."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)
    return True


def block_with(page: str, marker: str) -> str:
    """The first block of a page that contains `marker`."""
    blocks = markdown.parse((ROOT / "docs" / page).read_text("utf-8")).blocks
    return next(text for each in blocks if marker in (text := "\n".join(each.text)))
