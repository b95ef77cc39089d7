"""The processes of one unit: started according to its plan, stopped according to its KillMode.

Processes started here are tracked individually; their descendants, and those that a previous runner
left, count as the rest. Must not know in which order anything happens.
"""

import codecs
import glob
import os
import select
import signal
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from kvraft.layers.fleet.process import command_line, execution, processes
from kvraft.layers.fleet.process.exit_status import Exit
from kvraft.layers.fleet.process.journal import OutputPipes
from kvraft.layers.fleet.process.plan import Command, Plan
from kvraft.layers.fleet.process.processes import OrphanedProcesses

# The lookup imports the codec now, because a runner may import nothing after its start.
_ENCODING: Final = codecs.lookup("utf-8-sig").name


class Children:
    """The processes under a runner; a later runner recognizes them by `mark`."""

    def __init__(self, plan: Plan, outputs: OutputPipes, mark: str, poll: select.poll) -> None:
        self._plan = plan
        self._outputs = outputs
        self._mark = mark
        self._orphans = OrphanedProcesses(mark, poll)
        self._started: dict[int, Command] = {}
        self._has_children = False

    def start(
        self, directive: str, command: Command, variables: Mapping[str, str], private: str
    ) -> tuple[int, int]:
        """Start a command with these extra variables. Raises OSError if a file is missing.

        `private` names the run's private directories. Returns the PID, and the pipe that reports
        exec errors; see `execution.exec_program`.
        """
        plan = self._plan
        environ = command_line.unset_variables({**self._build_environ(), **variables}, plan.unset)
        environ[processes.MARK_VARIABLE] = self._mark
        words = command_line.arguments(command, environ)
        arguments = words[command.renamed :]
        program = execution.Program(
            words[0],
            arguments,
            environ,
            directive,
            command,
            execution.private_tmp_paths(plan, private),
        )
        output, writing = os.pipe()
        errors, exec_errors_writer = os.pipe()
        try:
            if self._all_end_with_unit():
                # A process that holds the read end, too, can write while there is no runner.
                both = os.open(f"/proc/self/fd/{writing}", os.O_RDWR)
                os.close(writing)
                writing = both
            pid = processes.fork(
                lambda: execution.exec_program(program, plan, writing, exec_errors_writer)
            )
        except OSError:
            os.close(output)
            os.close(errors)
            raise
        finally:
            os.close(writing)
            os.close(exec_errors_writer)
        self._outputs.add(output, plan.author or os.path.basename(words[0]), pid)
        self._started[pid] = command
        self._has_children = True
        return pid, errors

    def adopt(self, main: int, command: Command) -> bool:
        """Adopt the processes that a previous runner left, with their output.

        Returns whether the main process is among them.
        """
        self._orphans.adopt()
        for pipe, pid in self._orphans.outputs():
            with open(f"/proc/{pid}/comm", encoding="utf-8", errors="replace") as file:
                self._outputs.add(pipe, self._plan.author or file.read().strip(), pid)
        if main not in self._orphans:
            return False
        self._started[main] = command
        return True

    def orphan_ended(self, descriptor: int) -> int | None:
        """Return the adopted process whose exit this descriptor signals, if any."""
        pid = self._orphans.ended(descriptor)
        if pid is not None:
            self._orphans.adopt()  # its children are orphans now
            self._started.pop(pid, None)
        return pid

    def ended(self) -> Iterator[tuple[int, Command, Exit]]:
        """Yield the processes started here that have exited."""
        try:
            for pid, how in processes.reap_children():
                if (command := self._started.pop(pid, None)) is not None:
                    yield pid, command, how
        except ChildProcessError:
            self._has_children = False

    def notifiers(self, main: int) -> Collection[int]:
        """Return the processes whose notifications are accepted."""
        if self._plan.heard == "all":
            return self._all_pids()
        return self._started if self._plan.heard == "exec" else (main,)

    def terminate(self) -> None:
        """Send the stop signal to the processes that the KillMode names."""
        plan = self._plan
        if plan.kill_mode == "none":
            return
        for pid in self._all_pids() if plan.kill_mode == "control-group" else list(self._started):
            processes.send(pid, plan.kill_signal)
            # A suspended process cannot handle the stop signal until it is resumed.
            processes.send(pid, signal.SIGCONT)
            if plan.hangs_up:
                processes.send(pid, signal.SIGHUP)

    def kill(self) -> None:
        """Send the final signal, unless the unit disables that."""
        plan = self._plan
        if plan.kill_mode == "none" or not plan.final_signal:
            return
        if plan.kill_mode == "process":
            for pid in self._started:
                processes.send(pid, plan.final_signal)
        elif plan.final_signal != signal.SIGKILL:
            for pid in self._all_pids():
                processes.send(pid, plan.final_signal)
        else:
            processes.kill_all(os.getpid())
            if self._orphans:
                processes.kill_marked(self._mark)

    def all_exited(self) -> bool:
        """True if the processes that the KillMode covers have exited."""
        if self._plan.kill_mode == "process":
            return not self._started
        return self._plan.kill_mode == "none" or not (self._has_children or self._orphans)

    def skips_grace_period(self) -> bool:
        """True if the rest is killed at once: `mixed` signals only processes started here."""
        return self._plan.kill_mode == "mixed" and not self._started

    def _all_pids(self) -> dict[int, None]:
        """Return all processes of the unit, without duplicates, parents first."""
        return dict.fromkeys((*self._orphans, *processes.descendants(os.getpid())))

    def _all_end_with_unit(self) -> bool:
        """True if stopping the unit kills all its processes."""
        return self._plan.kill_mode in ("control-group", "mixed") and bool(self._plan.final_signal)

    def _build_environ(self) -> dict[str, str]:
        plan = self._plan
        found = {
            name: value
            for name, value in os.environ.items()
            if name in plan.passed or name.startswith(processes.TRIGGER_PREFIX)
        }
        found |= plan.environ
        for pattern in plan.environ_files:
            try:
                for path in _expand_file_pattern(pattern.removeprefix("-")):
                    with open(path, encoding=_ENCODING, errors="replace") as file:
                        found.update(command_line.read_environment_file(file.read()))
            except OSError:
                if not pattern.startswith("-"):
                    raise
        return found


def _expand_file_pattern(path: str) -> list[str]:
    """Return the files that match an EnvironmentFile= pattern, sorted; else the pattern itself."""
    return (sorted(glob.glob(path)) if glob.has_magic(path) else []) or [path]
