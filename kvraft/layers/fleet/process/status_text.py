"""Formats units as `systemctl status` does, and their journals as `journalctl` does.

Users and scripts rely on these texts, so they must not change. Reads no files: callers pass in the
data. Times are in the process's time zone.
"""

import json
import time
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.journal import SYSTEMD_AUTHOR, JournalEntry
from kvraft.layers.fleet.process.lifecycle import ACTIVE_STATE, Result, State
from kvraft.layers.fleet.process.unit_directory import Process, Status
from kvraft.lib.quoting import escape_controls

# These are the exit codes of `systemctl status`.
ACTIVE_CODE: Final = 0
INACTIVE_CODE: Final = 3
NOT_FOUND_CODE: Final = 4
NO_ENTRIES: Final = "-- No entries --"
_TIME_FORMAT: Final = "%b %d %H:%M:%S"
_SYMBOLS: Final = {"failed": "×"}
_MINUTE_S: Final = 60
_HOUR_S: Final = 60 * _MINUTE_S
_DAY_S: Final = 24 * _HOUR_S
_WEEK_S: Final = 7 * _DAY_S


class Source(NamedTuple):
    """The origin of a journal."""

    host: str
    unit: str


def sub_state(state: State) -> str:
    """Return systemd's name for a state; a unit that only waits for others is `dead`."""
    return str(State.DEAD if state is State.WAITING else state)


def describe(
    title: str, path: str, status: Status, now_s: float, rejection: str = ""
) -> tuple[str, int]:
    """Return the text and the exit code of `systemctl status` for a unit."""
    active = ACTIVE_STATE[status.state]
    loaded = f"bad-setting (Reason: {rejection})" if rejection else f"loaded ({path})"
    rows = [("Loaded", loaded), ("Active", _active_text(status, now_s))]
    started = [*status.processes, *([status.main] if status.main else [])]
    rows += [
        ("Process", f"{each.pid} {each.directive}={each.line} ({each.exit})")
        for each in sorted(started, key=lambda process: process.pid)
        if each.exit is not None
    ]
    if status.main is not None:
        rows.append(("Main PID", _process_text(status.main)))
    rows += [("Cntrl PID", _process_text(each)) for each in status.processes if each.exit is None]
    lines = [f"{_SYMBOLS.get(active, '●')} {escape_controls(title)}"]
    lines += [f"{name:>11}: {escape_controls(text)}" for name, text in rows]
    return "".join(f"{line}\n" for line in lines), (
        ACTIVE_CODE if active == "active" else INACTIVE_CODE
    )


def format_age(seconds: float) -> str:
    """Format the time since an event, with less precision the longer ago it was."""
    whole = int(seconds)
    if whole >= _WEEK_S:
        weeks, days = divmod(whole // _DAY_S, 7)
        return f"{_pluralize(weeks, 'week')} {_pluralize(days, 'day')} ago"
    if whole >= 2 * _DAY_S:
        return f"{whole // _DAY_S} days ago"
    if whole >= _DAY_S + _HOUR_S:
        return f"1 day {whole // _HOUR_S - 24}h ago"
    if whole >= 6 * _HOUR_S:
        return f"{whole // _HOUR_S}h ago"
    if whole >= _HOUR_S:
        return f"{whole // _HOUR_S}h {whole % _HOUR_S // _MINUTE_S}min ago"
    if whole >= 5 * _MINUTE_S:
        return f"{whole // _MINUTE_S}min ago"
    if whole >= _MINUTE_S:
        return f"{whole // _MINUTE_S}min {whole % _MINUTE_S}s ago"
    return f"{whole}s ago" if whole > 0 else f"{max(0, int(seconds * 1000))}ms ago"


def formatter(output: str, source: Source) -> Callable[[JournalEntry], str]:
    """Return a function that formats entries as `journalctl --output` does. Raises BackendError."""
    if output not in _OUTPUT_FORMATS:
        raise BackendError(f"Unknown output format '{output}': choose {', '.join(_OUTPUT_FORMATS)}")
    write = _OUTPUT_FORMATS[output]
    return lambda entry: write(entry, source)


def _active_text(status: Status, now_s: float) -> str:
    text = f"{ACTIVE_STATE[status.state]} ({sub_state(status.state)})"
    if status.result is not Result.SUCCESS:
        reason = f"(Result: {status.result})"
        text = f"failed {reason}" if status.state is State.FAILED else f"{text} {reason}"
    if not status.since:
        return text
    since = time.strftime("%a %Y-%m-%d %H:%M:%S %Z", time.localtime(status.since))
    return f"{text} since {since}; {format_age(now_s - status.since)}"


def _process_text(process: Process) -> str:
    name = process.line.partition(" ")[0].rpartition("/")[2]
    return f"{process.pid} ({name if process.exit is None else process.exit})"


def _pluralize(number: int, what: str) -> str:
    return f"{number} {what}{'' if number == 1 else 's'}"


def _format_short(entry: JournalEntry, source: Source, time_format: str, fraction: str = "") -> str:
    when = time.strftime(time_format, time.localtime(entry.time_s)) + fraction
    return f"{when} {source.host} {entry.author}[{entry.pid}]: {escape_controls(entry.text)}"


def _format_precise(entry: JournalEntry, source: Source) -> str:
    return _format_short(entry, source, _TIME_FORMAT, f".{entry.time_us % 1_000_000:06}")


def _format_json(entry: JournalEntry, source: Source) -> str:
    fields: dict[str, str] = {
        "__REALTIME_TIMESTAMP": str(entry.time_us),
        "_HOSTNAME": source.host,
        "SYSLOG_IDENTIFIER": entry.author,
        "_PID": str(entry.pid),
        "UNIT" if entry.author == SYSTEMD_AUTHOR else "_SYSTEMD_UNIT": source.unit,
        "MESSAGE": entry.text,
    }
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":"))


_OUTPUT_FORMATS: Final[Mapping[str, Callable[[JournalEntry, Source], str]]] = {
    "short": lambda entry, source: _format_short(entry, source, _TIME_FORMAT),
    "short-precise": _format_precise,
    "short-iso": lambda entry, source: _format_short(entry, source, "%Y-%m-%dT%H:%M:%S%z"),
    "cat": lambda entry, _source: escape_controls(entry.text),
    "json": _format_json,
}
