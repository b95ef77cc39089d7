"""One run of a unit in its runner: a poll loop that feeds events to the state machine.

`lifecycle` has the table of states; each state has a method here that starts its action. The status
file is written after each iteration.
"""

import contextlib
import os
import select
import signal
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from kvraft.errors import KvraftError
from kvraft.layers.fleet.process import conditions, execution, jobs, lifecycle, processes
from kvraft.layers.fleet.process.children import Children
from kvraft.layers.fleet.process.exit_status import UNKNOWN_EXIT, Exit
from kvraft.layers.fleet.process.journal import READ_BYTES, SYSTEMD_AUTHOR, Journal, OutputPipes
from kvraft.layers.fleet.process.lifecycle import (
    ACTIVE_STATE,
    AT_REST,
    ENDING,
    STARTING,
    Event,
    Restart,
    Result,
    State,
)
from kvraft.layers.fleet.process.notify_socket import NotifySocket
from kvraft.layers.fleet.process.plan import EXEC_START, Command, Plan
from kvraft.layers.fleet.process.processes import KILL_TIMEOUT_S
from kvraft.layers.fleet.process.related_units import RelatedUnits
from kvraft.layers.fleet.process.unit_directory import (
    BOUND_UNIT_STOPPED,
    START,
    STATUS,
    STOP,
    Process,
    Status,
    UnitDirectory,
    start_id,
)

# The interval between checks of the units that must start first.
DEPENDENCY_POLL_S: Final = 0.1
# poll(2) rejects a timeout above 24 days, so a later deadline takes several polls.
_MAX_POLL_S: Final = 86400.0
_EXEC_CONDITION: Final = "ExecCondition"
# If ExecCondition= exits with one of these codes, the unit is skipped and does not fail.
_SKIP_EXIT_CODES: Final = range(1, 255)
_STOP_DIRECTIVES: Final = ("ExecStop", "ExecStopPost")


class Run:
    """One run of a unit, from the start until it is at rest."""

    def __init__(self, unit: UnitDirectory, plan: Plan, commands: int, signals: int) -> None:
        self._unit = unit
        self._plan = plan
        self._command_pipe = commands
        self._signal_pipe = signals
        self._poll = select.poll()
        self._poll.register(commands, select.POLLIN)
        self._poll.register(signals, select.POLLIN)
        self._journal = Journal(unit.journal)
        self._outputs = OutputPipes(self._journal, self._poll, has_levels=plan.has_levels)
        self._children = Children(plan, self._outputs, unit.path, self._poll)
        self._related = RelatedUnits(unit, plan, self._poll)
        self._status = Status(boot_id=start_id(), runner=os.getpid(), since=time.time())
        self._saved_status = Status()
        self._pending_commands: list[tuple[str, Command]] = []  # still to be run in this state
        self._control_pid = 0  # the process that this state waits for
        self._notify_socket: NotifySocket | None = None
        # For Type=exec, this pipe reports whether the exec of the main program succeeded. It is -1
        # while no result is awaited.
        self._exec_error_pipe = -1
        self._passed_start_checks = False  # no limit, condition or dependency blocked it
        self._was_active = False  # at some time since the last start
        self._hit_start_limit = False
        self._deadline_s: float | None = None
        self._run_again = False  # another run is to follow
        self._on_enter: dict[State, Callable[[], Event | None]] = {
            State.WAITING: self._enter_waiting,
            State.CONDITION: self._begin_run,
            State.START_PRE: lambda: self._run_commands("ExecStartPre"),
            State.START: self._start,
            State.START_POST: lambda: self._run_commands("ExecStartPost"),
            State.RUNNING: self._enter_running,
            State.EXITED: lambda: None,
            State.STOP: lambda: self._run_commands("ExecStop"),
            State.STOP_SIGTERM: self._terminate,
            State.STOP_SIGKILL: self._kill,
            State.STOP_POST: lambda: self._run_commands("ExecStopPost"),
            State.FINAL_SIGKILL: self._kill,
            State.AUTO_RESTART: self._schedule_restart,
            State.DEAD: lambda: None,
            State.FAILED: lambda: None,
        }

    def begin(self, before: Status) -> None:
        """Start the run; `before` is the last status of a previous runner."""
        starts_s = () if before.state in AT_REST else before.starts_s
        self._status = self._status._replace(state=State.WAITING, starts_s=starts_s)
        # Save the status before any command runs. If this runner is killed, the next runner then
        # detects the unfinished run.
        self._save_status()
        self._handle(self._enter(State.WAITING))
        self._save_status()

    def take_over(self, before: Status) -> None:
        """Adopt a unit that is running already; `before` is its previous runner's last status."""
        self._passed_start_checks = self._was_active = True
        state = before.state
        if state is not State.EXITED and not self._plan.oneshot:
            state = State.RUNNING
        self._status = before._replace(state=state, runner=os.getpid())
        self._log(f"{self._plan.name}: Adopted after its runner process was killed.")
        self._save_status()
        self._deadline_s = self._deadline_of(state)
        main = before.main
        if main is not None and main.exit is None:
            commands = self._plan.commands.get(EXEC_START, ())
            at = _command_index(main, commands)
            if state is State.START:
                self._control_pid = main.pid
                self._pending_commands = [(EXEC_START, command) for command in commands[at + 1 :]]
            if not self._children.adopt(main.pid, commands[at]):
                self._orphan_ended(main.pid)
        self._related.read_relations()
        if not self._related.watch_bound():
            self._request_stop()

    def run(self) -> None:
        """Process events until the unit is at rest."""
        while self._status.state not in AT_REST:
            self._poll_once()
            self._save_status()

    def finish(self) -> bool:
        """Close the run's pipes and journal; return whether another run was requested."""
        self._read_commands()
        self._outputs.close()
        self._journal.close()
        self._related.close()
        return self._run_again

    def start_triggered_units(self) -> None:
        """Start the units of OnFailure= or OnSuccess=."""
        status, plan = self._status, self._plan
        names = plan.relations.on_failure
        if status.state is not State.FAILED:
            names = plan.relations.on_success
        if not names or not self._passed_start_checks:
            return
        process_exit = status.main.exit if status.main is not None else None
        variables = {
            f"{processes.TRIGGER_PREFIX}UNIT": plan.name,
            f"{processes.TRIGGER_PREFIX}SERVICE_RESULT": str(status.result),
            f"{processes.TRIGGER_PREFIX}EXIT_CODE": process_exit.code_name if process_exit else "",
            f"{processes.TRIGGER_PREFIX}EXIT_STATUS": process_exit.status if process_exit else "",
        }
        for name in names:
            try:
                jobs.start(self._unit.directory, name, variables)
            except (KvraftError, OSError) as error:
                self._log(f"{plan.name}: Failed to start {name}: {error}")

    # --- events

    def _poll_once(self) -> None:
        timeout_ms = None
        if self._deadline_s is not None:
            timeout_ms = min(max(0.0, self._deadline_s - time.monotonic()), _MAX_POLL_S) * 1000
        for descriptor, _ in self._poll.poll(timeout_ms):
            if descriptor == self._command_pipe:
                self._read_commands()
            elif descriptor == self._signal_pipe:
                self._read_signals()
            elif descriptor == self._exec_error_pipe:
                self._check_exec_result()
            elif self._notify_socket is not None and descriptor == self._notify_socket.descriptor:
                self._read_notifications(self._notify_socket)
            elif (name := self._related.ended(descriptor)) is not None:
                self._related_ended(name)
            elif (pid := self._children.orphan_ended(descriptor)) is not None:
                self._orphan_ended(pid)
            else:
                self._outputs.read(descriptor)
        if self._deadline_s is not None and time.monotonic() >= self._deadline_s:
            self._on_deadline()

    def _handle(self, event: Event | None) -> None:
        """Apply an event, and any further events that entering the next state causes."""
        while event is not None:
            state = lifecycle.TRANSITIONS[self._status.state, event]
            if state is self._status.state:
                return
            event = self._enter(state)

    def _enter(self, state: State) -> Event | None:
        if state is State.DEAD:
            state = self._end_run()
        since = self._status.since
        if ACTIVE_STATE[state] != ACTIVE_STATE[self._status.state]:
            since = time.time()
        self._status = self._status._replace(state=state, since=since)
        self._deadline_s = self._deadline_of(state)
        self._pending_commands, self._control_pid = [], 0
        return self._on_enter[state]()

    def _deadline_of(self, state: State) -> float | None:
        """Return the state's deadline; each of its commands gets the full timeout."""
        plan = self._plan
        wait_s: float | None = None
        if state in STARTING:
            wait_s = plan.start_timeout_s
        elif state is State.RUNNING and plan.run_limit_s is not None:
            wait_s = plan.run_limit_s + plan.run_limit_extra_s * os.urandom(1)[0] / 255
        elif state is State.AUTO_RESTART:
            wait_s = plan.restart_delay_s
        elif state in (State.STOP_SIGKILL, State.FINAL_SIGKILL):
            wait_s = KILL_TIMEOUT_S
        elif ACTIVE_STATE[state] == "deactivating":
            wait_s = plan.stop_timeout_s
        return None if wait_s is None else time.monotonic() + wait_s

    def _on_deadline(self) -> None:
        state = self._status.state
        if state is State.WAITING:
            self._handle(self._wait_for_dependencies())
            return
        if state is State.RUNNING:
            self._log(f"{self._plan.name}: Service reached runtime time limit. Stopping.")
            self._record_failure(Result.TIMEOUT)
        elif state is not State.AUTO_RESTART:
            self._log(f"{self._plan.name}: {state} operation timed out. Terminating.")
            self._record_failure(Result.TIMEOUT)
        self._handle(Event.TIMEOUT)

    def _read_commands(self) -> None:
        try:
            lines = os.read(self._command_pipe, READ_BYTES).decode().splitlines()
        except BlockingIOError:
            return
        for line in lines:
            command, *names = line.split()
            if command == STOP:
                self._request_stop(names)
            elif command == BOUND_UNIT_STOPPED and names[0] in self._plan.relations.binds_to:
                self._related_ended(names[0])
            elif command == START and self._status.state is State.AUTO_RESTART:
                # An explicit start skips the rest of the restart delay.
                self._handle(Event.TIMEOUT)
            elif command == START:
                self._run_again = self._status.state in ENDING

    def _request_stop(self, earlier: Iterable[str] = ()) -> None:
        """Stop the unit as soon as the `earlier` units have stopped."""
        self._run_again = False
        self._status = self._status._replace(asked=True)
        self._related.wait_for_stops(earlier)
        if self._related.awaits_stops:
            return
        if ACTIVE_STATE[self._status.state] in ("active", "activating"):
            self._log(f"Stopping {self._title()}...")
        self._handle(Event.STOP)

    def _read_signals(self) -> None:
        """Handle pending signals: a child has exited, or the machine is shutting down."""
        signals = os.read(self._signal_pipe, READ_BYTES)
        if signal.SIGTERM in signals:
            self._request_stop()
        self._check_exec_result()
        self._outputs.read_rest()
        for ended in self._children.ended():
            self._child_ended(*ended)
        self._handle(self._check_all_exited())

    def _child_ended(self, pid: int, command: Command, process_exit: Exit) -> None:
        """Handle the exit of a process that this runner started."""
        main = self._record_exit(pid, process_exit)
        succeeded = self._plan.accepts(command, process_exit.code, process_exit.signal, main=main)
        if not succeeded and self._is_exec_condition_unmet(pid, process_exit):
            self._log(f"{self._plan.name}: Skipped due to '{_EXEC_CONDITION}='.")
            self._record_failure(Result.EXEC_CONDITION)
        elif not succeeded:
            who = "Main" if main else "Control"
            self._log(f"{self._plan.name}: {who} process exited, {process_exit}")
            self._record_failure(_failure_result(process_exit))
        if pid == self._control_pid:
            self._control_pid = 0
            if main and self._plan.heard:
                self._record_failure(Result.PROTOCOL)
                succeeded = False
            self._handle(self._run_next_command() if succeeded else Event.BROKEN)
        elif main:
            self._main_ended()

    def _is_exec_condition_unmet(self, pid: int, process_exit: Exit) -> bool:
        state = self._status.state
        return (
            pid == self._control_pid
            and state is State.CONDITION
            and process_exit.code in _SKIP_EXIT_CODES
        )

    def _main_ended(self) -> None:
        """Handle an exit of the main process that no state was waiting for."""
        if self._status.state is State.RUNNING:
            self._handle(self._event_after_main_exit())
        elif self._status.state is State.STOP_POST and not self._control_pid:
            self._handle(Event.DONE)

    def _orphan_ended(self, pid: int) -> None:
        """Handle the exit of a previous runner's process, whose exit status is unknown."""
        main = self._status.main
        if main is not None and main.pid == pid and main.exit is None:
            self._record_exit(pid, UNKNOWN_EXIT)
            succeeded = self._status.state in ENDING or _may_fail(self._plan, main)
            if not succeeded:
                self._log(f"{self._plan.name}: Main process exited with an unknown status.")
                self._record_failure(Result.LOST)
            if pid == self._control_pid:
                self._control_pid = 0
                self._handle(self._run_next_command() if succeeded else Event.BROKEN)
            else:
                self._main_ended()
        self._handle(self._check_all_exited())

    def _record_exit(self, pid: int, process_exit: Exit) -> bool:
        """Record the exit of a process; return whether it was the main process."""
        status = self._status
        if status.main is not None and status.main.pid == pid:
            self._status = status._replace(main=status.main._replace(exit=process_exit))
            return True
        others = (
            each._replace(exit=process_exit) if each.pid == pid else each
            for each in status.processes
        )
        self._status = status._replace(processes=tuple(others))
        return False

    def _check_exec_result(self) -> None:
        """Handle the outcome of the main program's exec, if it is known yet."""
        if self._exec_error_pipe < 0:
            return
        with contextlib.suppress(BlockingIOError):
            exec_errors = os.read(self._exec_error_pipe, READ_BYTES).decode(errors="replace")
            self._poll.unregister(self._exec_error_pipe)
            os.close(self._exec_error_pipe)
            self._exec_error_pipe = -1
            if exec_errors:
                # The exec or a step before it has failed, and the process is about to exit.
                self._log(exec_errors.rstrip())
            else:
                self._control_pid = 0
                self._handle(Event.DONE)

    def _read_notifications(self, notify_socket: NotifySocket) -> None:
        """Read sd_notify messages; only READY=1 has an effect."""
        main = self._status.main
        senders = self._children.notifiers(main.pid if main is not None else 0)
        if "READY=1" in list(notify_socket.messages(senders)) and self._status.state is State.START:
            self._control_pid = 0
            self._handle(Event.DONE)

    def _related_ended(self, name: str) -> None:
        """Handle the stop of a unit that this one is bound to, or was waiting for."""
        if name:
            self._log(f"{self._plan.name}: Bound to unit {name}, but unit isn't active.")
        if name or not self._related.awaits_stops:
            self._request_stop()

    # --- the actions of the states

    def _enter_waiting(self) -> Event | None:
        self._status = self._status._replace(start_failed=False)
        self._related.read_relations()
        # The stop of a required unit also stops this one, so no stopped sidekick returns.
        if not self._status.asked:
            for sidekick in self._related.stopped_sidekicks():
                self._restart_sidekick(sidekick)
        return self._wait_for_dependencies()

    def _restart_sidekick(self, sidekick: UnitDirectory) -> None:
        # A sidekick with After= waits only if the saved status shows that this unit is starting.
        self._save_status()
        # The sidekick's runner must not become a process of this unit.
        processes.adopt_orphans(False)
        try:
            jobs.start_alone(sidekick)
        except (KvraftError, OSError) as error:
            self._log(f"{self._plan.name}: Failed to start {sidekick.name}: {error}")
        processes.adopt_orphans()

    def _wait_for_dependencies(self) -> Event | None:
        """Wait for other units; then check all that may prevent a start."""
        if self._related.awaits_starts():
            self._deadline_s = time.monotonic() + DEPENDENCY_POLL_S
            return None
        return Event.BROKEN if self._is_start_prevented() else Event.DONE

    def _is_start_prevented(self) -> bool:
        plan = self._plan
        if self._starts_too_often():
            self._log(f"{plan.name}: Start request repeated too quickly.")
            self._record_failure(Result.START_LIMIT)
            self._hit_start_limit = True
            return True
        self._status = self._status._replace(result=Result.SUCCESS)
        if (unmet := conditions.unmet(plan.conditions)) is not None:
            if unmet.asserts:
                self._log(f"Assertion failed for {self._title()}: {unmet}.")
            else:
                skipped = "was skipped because of an unmet condition check"
                self._log(f"{self._title()} {skipped} ({unmet}).")
            self._record_failure(Result.ASSERT if unmet.asserts else Result.CONDITION)
        elif self._related.check_start_blocked():
            self._log(f"Dependency failed for {self._title()}.")
            self._record_failure(Result.DEPENDENCY)
        return self._status.result is not Result.SUCCESS

    def _begin_run(self) -> Event | None:
        """Create the unit's directories, and run ExecCondition=."""
        self._passed_start_checks = True
        self._log(f"Starting {self._title()}...")
        starts_s = (*self._status.starts_s, time.monotonic())
        self._status = self._status._replace(main=None, processes=(), starts_s=starts_s)
        try:
            execution.make_directories(self._plan)
            self._status = self._status._replace(private=execution.make_private_tmp(self._plan))
        except (OSError, KeyError) as error:
            self._log(f"{self._plan.name}: Failed to create directories: {error}")
            self._record_failure(Result.RESOURCES)
            return Event.BROKEN
        return self._run_commands(_EXEC_CONDITION)

    def _start(self) -> Event | None:
        if self._plan.heard and self._notify_socket is None:
            self._notify_socket = NotifySocket(self._poll)
        event = self._run_commands(EXEC_START)
        if self._plan.oneshot or self._plan.heard or self._exec_error_pipe >= 0:
            return event
        # A Type=simple or Type=idle unit counts as started once it is forked. Do not wait for the
        # process to exit.
        self._control_pid = 0
        return event or Event.DONE

    def _enter_running(self) -> Event | None:
        self._was_active = True
        self._log(f"{'Finished' if self._plan.oneshot else 'Started'} {self._title()}.")
        return None if self._has_main() else self._event_after_main_exit()

    def _has_main(self) -> bool:
        main = self._status.main
        return main is not None and main.exit is None

    def _event_after_main_exit(self) -> Event:
        if self._status.result is not Result.SUCCESS:
            return Event.BROKEN
        return Event.KEPT if self._plan.remain else Event.ENDED

    def _terminate(self) -> Event | None:
        self._children.terminate()
        return self._check_all_exited()

    def _kill(self) -> Event | None:
        self._children.kill()
        return self._check_all_exited()

    def _check_all_exited(self) -> Event | None:
        """Return EMPTY if the processes to stop have exited, TIMEOUT to kill the rest at once."""
        if self._children.all_exited():
            return Event.EMPTY
        if self._status.state is State.STOP_SIGTERM and self._children.skips_grace_period():
            return Event.TIMEOUT
        return None

    def _end_run(self) -> State:
        status, plan = self._status, self._plan
        if status.state is State.AUTO_RESTART:
            return State.DEAD
        main = status.main.exit if status.main is not None else None
        force = None
        if main is not None and plan.never_again.has(main.code, main.signal):
            force = False
        elif main is not None and plan.always_again.has(main.code, main.signal):
            force = True
        final = status.asked or self._hit_start_limit
        state = lifecycle.end_state(status.result, Restart(plan.restart), final=final, force=force)
        if self._passed_start_checks:
            execution.remove_directories(plan, restarts=state is State.AUTO_RESTART)
            execution.remove_private_tmp(status.private)
        self._log_end(state)
        return state

    def _log_end(self, state: State) -> None:
        status, plan = self._status, self._plan
        if status.result is Result.SUCCESS:
            self._log(f"{plan.name}: Deactivated successfully.")
        elif status.result in lifecycle.FAILURES:
            self._log(f"{plan.name}: Failed with result '{status.result}'.")
        if status.asked:
            self._log(f"Stopped {self._title()}.")
        elif not self._was_active and state is not State.DEAD:
            self._log(f"Failed to start {self._title()}.")

    def _schedule_restart(self) -> Event | None:
        restarts = self._status.restarts + 1
        self._status = self._status._replace(restarts=restarts, start_failed=not self._was_active)
        self._was_active = False
        self._log(f"{self._plan.name}: Scheduled restart job, restart counter is at {restarts}.")
        self._related.notify_bound(start_failed=self._status.start_failed)
        return None

    def _starts_too_often(self) -> bool:
        plan = self._plan
        since_s = time.monotonic() - plan.start_limit_interval_s
        recent = tuple(start_s for start_s in self._status.starts_s if start_s > since_s)
        self._status = self._status._replace(starts_s=recent)
        return 0 < plan.start_limit <= len(recent)

    # --- commands

    def _run_commands(self, directive: str) -> Event | None:
        """Run the commands of a directive, one after the other."""
        self._pending_commands = [
            (directive, each) for each in self._plan.commands.get(directive, ())
        ]
        return self._run_next_command()

    def _run_next_command(self) -> Event | None:
        if not self._pending_commands:
            # A main process that must not be killed gets the rest of the timeout.
            stays = self._status.state is State.STOP_POST and self._has_main()
            return None if stays else Event.DONE
        directive, command = self._pending_commands.pop(0)
        self._deadline_s = self._deadline_of(self._status.state)
        try:
            pid, exec_errors = self._children.start(
                directive, command, self._variables(directive), self._status.private
            )
        except (OSError, KeyError) as error:
            self._log(f"{self._plan.name}: Failed to run {directive}: {error}")
            self._record_failure(Result.RESOURCES)
            return Event.BROKEN
        if directive == EXEC_START and self._plan.awaits_exec:
            os.set_blocking(exec_errors, False)
            self._exec_error_pipe = exec_errors
            self._poll.register(exec_errors, select.POLLIN)
        else:
            self._outputs.add(exec_errors, SYSTEMD_AUTHOR, pid)
        started = Process(directive, " ".join(command.words), pid)
        if directive == EXEC_START:
            self._status = self._status._replace(main=started)
        else:
            self._status = self._status._replace(processes=(*self._status.processes, started))
        self._control_pid = pid
        return None

    def _variables(self, directive: str) -> dict[str, str]:
        """Return the variables that describe the run so far to a command."""
        found = execution.directory_variables(self._plan)
        if self._notify_socket is not None:
            found["NOTIFY_SOCKET"] = self._notify_socket.address
        main = self._status.main
        if main is not None and main.exit is None:
            found["MAINPID"] = str(main.pid)
        if directive in _STOP_DIRECTIVES:
            found["SERVICE_RESULT"] = str(self._status.result)
            if main is not None and main.exit is not None and main.exit != UNKNOWN_EXIT:
                found |= {"EXIT_CODE": main.exit.code_name, "EXIT_STATUS": main.exit.status}
        return found

    # --- status and journal

    def _title(self) -> str:
        plan = self._plan
        return f"{plan.name} - {plan.description}" if plan.description else plan.name

    def _log(self, text: str) -> None:
        self._journal.write(
            time.time(), SYSTEMD_AUTHOR, os.getpid(), [text.encode("utf-8", "replace")]
        )

    def _record_failure(self, result: Result) -> None:
        """Record why the run failed, unless an earlier reason is recorded."""
        if self._status.result is Result.SUCCESS:
            self._status = self._status._replace(result=result)

    def _save_status(self) -> None:
        """Write the status file if it has changed; after a failure the next call retries."""
        if self._status != self._saved_status:
            with contextlib.suppress(OSError):
                self._unit.write(STATUS, self._status.to_json())
                self._saved_status = self._status


def _command_index(process: Process, commands: Sequence[Command]) -> int:
    """Return the index of the command that was started as this process."""
    lines = [" ".join(command.words) for command in commands]
    return lines.index(process.line) if process.line in lines else len(lines) - 1


def _may_fail(plan: Plan, main: Process) -> bool:
    commands = plan.commands.get(EXEC_START, ())
    return commands[_command_index(main, commands)].may_fail


def _failure_result(process_exit: Exit) -> Result:
    if not process_exit.signal:
        return Result.EXIT_CODE
    return Result.CORE_DUMP if process_exit.code else Result.SIGNAL
