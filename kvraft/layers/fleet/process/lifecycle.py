"""A unit's state machine, as a table of the next state for each state and event. Pure.

Entering a state starts the action it is named after: `start-pre` runs the commands of ExecStartPre,
`stop-sigterm` sends the signal. The result arrives as an event. Every event is defined in every
state, and most leave the state unchanged.

    waiting -> condition -> start-pre -> start -> start-post -> running -> stop -> stop-sigterm
            -> stop-sigkill -> stop-post -> final-sigkill -> dead

`dead` marks the end of a run; `end_state` decides what follows. The names are systemd's, except for
`waiting`, which systemd shows as `dead`.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class State(StrEnum):
    """The states of a unit."""

    # In WAITING, the unit waits for the units that are ordered before it.
    WAITING = "waiting"
    CONDITION = "condition"
    START_PRE = "start-pre"
    START = "start"
    START_POST = "start-post"
    RUNNING = "running"
    # In EXITED, the unit's commands have finished, but it counts as active until it is stopped.
    EXITED = "exited"
    STOP = "stop"
    STOP_SIGTERM = "stop-sigterm"
    STOP_SIGKILL = "stop-sigkill"
    STOP_POST = "stop-post"
    FINAL_SIGKILL = "final-sigkill"
    AUTO_RESTART = "auto-restart"
    DEAD = "dead"
    FAILED = "failed"


class Event(StrEnum):
    """The events of a unit."""

    DONE = "done"  # the state's action has succeeded
    # BROKEN means that the state's action or the main process has failed, or that a check has
    # prevented the start. Failures that the unit ignores do not count.
    BROKEN = "broken"
    ENDED = "ended"  # the main process has exited successfully
    KEPT = "kept"  # like ENDED, but with RemainAfterExit=
    EMPTY = "empty"  # all awaited processes have exited
    TIMEOUT = "timeout"  # the state has timed out
    STOP = "stop"  # a stop was requested


class Result(StrEnum):
    """Why a run ended, as in `$SERVICE_RESULT`."""

    SUCCESS = "success"
    EXIT_CODE = "exit-code"
    SIGNAL = "signal"
    CORE_DUMP = "core-dump"
    TIMEOUT = "timeout"
    PROTOCOL = "protocol"  # it exited without having sent READY=1
    START_LIMIT = "start-limit-hit"
    DEPENDENCY = "dependency"
    CONDITION = "condition"  # a Condition directive skipped the start
    ASSERT = "assert"
    EXEC_CONDITION = "exec-condition"  # ExecCondition= skipped the start
    RESOURCES = "resources"  # something that a command needs is missing
    # LOST means that the main process exited with an unknown status, because the runner that
    # started it had been killed.
    LOST = "lost"


class Restart(StrEnum):
    """When a unit that ended by itself is started again."""

    NO = "no"
    ALWAYS = "always"
    ON_SUCCESS = "on-success"
    ON_FAILURE = "on-failure"
    ON_ABNORMAL = "on-abnormal"
    ON_ABORT = "on-abort"
    ON_WATCHDOG = "on-watchdog"  # only systemd has a watchdog


ACTIVE_STATE: Final[Mapping[State, str]] = {
    State.WAITING: "inactive",
    State.CONDITION: "activating",
    State.START_PRE: "activating",
    State.START: "activating",
    State.START_POST: "activating",
    State.RUNNING: "active",
    State.EXITED: "active",
    State.STOP: "deactivating",
    State.STOP_SIGTERM: "deactivating",
    State.STOP_SIGKILL: "deactivating",
    State.STOP_POST: "deactivating",
    State.FINAL_SIGKILL: "deactivating",
    State.AUTO_RESTART: "activating",
    State.DEAD: "inactive",
    State.FAILED: "failed",
}
"""The states as systemd summarises them."""

STARTING: Final = (State.CONDITION, State.START_PRE, State.START, State.START_POST)

AT_REST: Final = frozenset((State.DEAD, State.FAILED))
"""The states in which a unit has no runner."""

ENDING: Final = AT_REST | {
    state for state, active in ACTIVE_STATE.items() if active == "deactivating"
}
"""The states in which a run is over, or soon will be."""

_TRANSITION_TABLE: Final = """
              done          broken        ended kept   empty     timeout       stop
waiting       condition     dead          .     .      .         .             dead
condition     start-pre     stop-sigterm  .     .      .         stop-sigterm  stop-sigterm
start-pre     start         stop-sigterm  .     .      .         stop-sigterm  stop-sigterm
start         start-post    stop-sigterm  .     .      .         stop-sigterm  stop-sigterm
start-post    running       stop-sigterm  .     .      .         stop-sigterm  stop-sigterm
running       .             stop-sigterm  stop  exited .         stop          stop
exited        .             .             .     .      .         .             stop
stop          stop-sigterm  stop-sigterm  .     .      .         stop-sigterm  .
stop-sigterm  .             .             .     .      stop-post stop-sigkill  .
stop-sigkill  .             .             .     .      stop-post stop-post     .
stop-post     final-sigkill final-sigkill .     .      .         final-sigkill .
final-sigkill .             .             .     .      dead      dead          .
auto-restart  .             .             .     .      .         waiting       dead
dead          .             .             .     .      .         .             .
failed        .             .             .     .      .         .             .
"""


def _parse_transitions(table: str) -> dict[tuple[State, Event], State]:
    """Parse the transition table, in which a dot means that the state is unchanged."""
    header, *rows = (line.split() for line in table.strip().splitlines())
    return {
        (State(state), Event(event)): State(state if cell == "." else cell)
        for state, *cells in rows
        for event, cell in zip(header, cells, strict=True)
    }


TRANSITIONS: Final[Mapping[tuple[State, Event], State]] = _parse_transitions(_TRANSITION_TABLE)


def end_state(result: Result, restart: Restart, *, final: bool, force: bool | None = None) -> State:
    """Return the state after a run has ended; after a `final` run the unit does not restart.

    `force`, unless None, overrides `restart`: the main process's exit status has decided.
    """
    if result in _SKIPPED_RESULTS:
        return State.DEAD
    again = result in _RESTART_RESULTS[restart] if force is None else force
    if again and not final:
        return State.AUTO_RESTART
    return State.DEAD if result is Result.SUCCESS else State.FAILED


_SKIPPED_RESULTS: Final = frozenset(
    (Result.DEPENDENCY, Result.CONDITION, Result.ASSERT, Result.EXEC_CONDITION)
)
FAILURES: Final = frozenset(Result) - _SKIPPED_RESULTS - {Result.SUCCESS}
"""Results that a unit has failed with."""
_RESTARTABLE_FAILURES: Final = FAILURES - {Result.START_LIMIT}
_RESTART_RESULTS: Final[Mapping[Restart, frozenset[Result]]] = {
    Restart.NO: frozenset(),
    Restart.ALWAYS: _RESTARTABLE_FAILURES | {Result.SUCCESS},
    Restart.ON_SUCCESS: frozenset((Result.SUCCESS,)),
    Restart.ON_FAILURE: _RESTARTABLE_FAILURES,
    Restart.ON_ABNORMAL: _RESTARTABLE_FAILURES - {Result.EXIT_CODE},
    Restart.ON_ABORT: frozenset((Result.SIGNAL, Result.CORE_DUMP)),
    Restart.ON_WATCHDOG: frozenset(),
}
"""The results after which a unit is started again."""
