"""The status of a unit, as its runner writes it and others read it."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from kvraft.layers.fleet.process.exitstatus import Exit
from kvraft.layers.fleet.process.lifecycle import Result, State


class Process(NamedTuple):
    """A command that was started; `exit` is None while it runs."""

    directive: str
    line: str
    pid: int
    exit: Exit | None = None


class Status(NamedTuple):
    """All that is known of the last run. Times are in seconds since 1970."""

    state: State = State.DEAD
    result: Result = Result.SUCCESS
    boot_id: str = ""  # `unitdirectory.start_id`: after the next boot the status is history
    runner: int = 0
    since: float = 0.0  # when `ACTIVE[state]` last changed
    main: Process | None = None
    processes: tuple[Process, ...] = ()  # the others
    asked: bool = False  # it was stopped on purpose
    restarts: int = 0
    private: str = ""  # see `folders.make_private_tmp`
    starts_s: tuple[float, ...] = ()  # monotonic: too many recent ones prevent another

    def to_json(self) -> str:
        return json.dumps(self._asdict())


def status_from_json(text: str) -> Status:
    fields: dict[str, Any] = json.loads(text)
    known = {name: value for name, value in fields.items() if name in Status._fields}
    main = known["main"]
    return Status(**known)._replace(
        state=State(known["state"]),
        result=Result(known["result"]),
        main=None if main is None else _process(main),
        processes=tuple(map(_process, known["processes"])),
        starts_s=tuple(known.get("starts_s", ())),
    )


def _process(values: list[Any]) -> Process:
    directive, line, pid, ended = values
    return Process(directive, line, pid, None if ended is None else Exit(*ended))
