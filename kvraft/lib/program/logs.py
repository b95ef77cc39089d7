"""Logging in etcd 2.3's format: `2026-11-20 17:56:32.332854 I | etcdserver: text`.

Scripts wait for such lines, so date, level letter and package are part of the interface; the
package is etcd's name, not that of a Python module. Everything goes through `logging`, below
kvraft's own logger, so that an application that embeds a member keeps its own configuration. One
record is one line: control characters from a client can neither forge a second line nor control the
reader's terminal. Only a traceback follows on further lines. Passwords in URLs are redacted.

There are two more formats: one JSON object per line (`--log-format json`), and `<6>etcdserver:
text` if standard error is systemd's journal, which adds the date itself and takes the priority from
the prefix (sd-daemon(3)).
"""

import json
import logging
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, TextIO
lazy from asyncio import AbstractEventLoop, TimerHandle

from kvraft.lib.files import open_log_file
from kvraft.lib.quoting import one_line, without_credentials

# `RepeatFilter` tracks at most this many different lines at a time, which limits its memory.
# Further lines are logged without merging.
MAX_MERGED_LINES: Final = 256


ROOT: Final = "kvraft"
NOTICE: Final = 25
TRACE: Final = 5

# The priorities of syslog(3).
_PRIORITIES: Final = {
    logging.CRITICAL: 2,
    logging.ERROR: 3,
    logging.WARNING: 4,
    NOTICE: 5,
    logging.INFO: 6,
    logging.DEBUG: 7,
    TRACE: 7,
}
_NAMED_LEVELS: Final = {
    "CRITICAL": logging.CRITICAL,
    "ERROR": logging.ERROR,
    "WARNING": logging.WARNING,
    "NOTICE": NOTICE,
    "INFO": logging.INFO,
    "DEBUG": logging.DEBUG,
    "TRACE": TRACE,
}
_LETTERS: Final = {level: name[0] for name, level in _NAMED_LEVELS.items()}
_LEVEL_WORDS: Final = {level: name.lower() for name, level in _NAMED_LEVELS.items()}
# The levels in the order of their numbers 0, 1, ...; CRITICAL has no number.
_NUMBERED_LEVELS: Final = list(_NAMED_LEVELS.values())[1:]
# Failing clients retry at once, so these packages may repeat a line thousands of times.
MERGED_PACKAGES: Final = frozenset(("etcdhttp", "rafthttp"))
MERGE_SECONDS: Final = 1.0
# Libraries whose messages also go to this log.
_LIBRARIES: Final = ("asyncio", "aiohttp")


class LogLine(NamedTuple):
    """A line to be logged once logging is set up."""

    level: int
    package: str
    text: str


def logger(package: str) -> logging.Logger:
    """The logger of one package in etcd's sense: `etcdserver`, `raft`, `rafthttp`, ..."""
    return logging.getLogger(f"{ROOT}.{package}")


def emit(lines: Iterable[LogLine]) -> None:
    """Log the lines collected before logging was set up."""
    for line in lines:
        logger(line.package).log(line.level, "%s", line.text)


def flush_repeats() -> None:
    """Log how often lines were repeated in the last second; call it about once a second."""
    for handler in logging.getLogger(ROOT).handlers:
        for found in handler.filters:
            if isinstance(found, RepeatFilter):
                for line in found.flush():
                    log = logger(line.package)
                    log.log(line.level, "%s", line.text, extra={RepeatFilter.IS_SUMMARY: True})


def parse_level(text: str) -> int | None:
    """A level by name, first letter or number, in any case; None if there is no such level."""
    text = text.upper()
    for name, level in _NAMED_LEVELS.items():
        if text in (name, name[0]):
            return level
    if len(text) == 1 and text in "012345":
        return _NUMBERED_LEVELS[int(text)]
    return None


def level_name(level: int) -> str:
    return next(name for name, number in _NAMED_LEVELS.items() if number == level)


class Outputs:
    """Writes to each of `stdout`, `stderr` and files that it is given. Raises OSError."""

    def __init__(self, names: Sequence[str]) -> None:
        standard = {"stdout": sys.stdout, "stderr": sys.stderr}
        self._streams = [
            standard[name] if name in standard else open_log_file(name) for name in names
        ]

    def write(self, text: str) -> None:
        for stream in filter(None, self._streams):  # a closed standard stream is None
            # An output that fails, for example on a full disk, must not silence the other outputs.
            with suppress(OSError):
                stream.write(text)
                stream.flush()


def configure(
    level: int = logging.INFO,
    package_levels: Iterable[tuple[str, int]] = (),
    stream: TextIO | Outputs | None = None,
    formatter: LineFormatter | None = None,
) -> None:
    """Log to `stream` (by default standard error), replacing any earlier configuration.

    Package levels are applied in order; the package `*` means all packages.
    """
    # Do not look up for each record what the format never shows.
    logging.logThreads = False
    logging.logProcesses = False
    logging.logMultiprocessing = False
    new = LineHandler(stream or sys.stderr, formatter or LineFormatter())
    new.addFilter(RepeatFilter())
    for name in (ROOT, *_LIBRARIES):
        log = logging.getLogger(name)
        for handler in log.handlers[:]:
            log.removeHandler(handler)
        log.addHandler(new)
        log.propagate = False
    set_levels(level, package_levels)


def set_levels(level: int, package_levels: Iterable[tuple[str, int]] = ()) -> None:
    """Set the default level, then the per-package overrides."""
    prefix = ROOT + "."
    for name in list(logging.root.manager.loggerDict):
        if name.startswith(prefix):
            logging.getLogger(name).setLevel(logging.NOTSET)
    root = logging.getLogger(ROOT)
    root.setLevel(level)
    for package, package_level in package_levels:
        if package == "*":
            root.setLevel(package_level)
        else:
            logger(package).setLevel(package_level)


class LineFormatter(logging.Formatter):
    """The default format; the date is computed once per second."""

    def __init__(self) -> None:
        super().__init__()
        self._second = -1
        self._date = ""

    def format(self, record: logging.LogRecord) -> str:
        """One record as text, without the line feed at its end."""
        trace = self.formatException(record.exc_info) if record.exc_info else ""
        package = record.name.rpartition(".")[2]
        text, trace = without_credentials(record.getMessage()), without_credentials(trace)
        return self._line(record.created, record.levelno, package, text, trace)

    def format_line(self, line: LogLine, now: float) -> str:
        """Format a line that bypasses `logging`, as if it were logged at `now`."""
        return self._line(now, line.level, line.package, without_credentials(line.text), "")

    def _line(self, created: float, level: int, package: str, text: str, trace: str) -> str:
        letter = _LETTERS.get(level) or logging.getLevelName(level)[:1]
        line = f"{self._format_timestamp(created)} {letter} | {package}: {one_line(text)}"
        return "\n".join([line, *_traceback_lines(trace)])

    def _format_timestamp(self, created: float) -> str:
        second, fraction = divmod(int(created * 1_000_000), 1_000_000)
        if second != self._second:
            self._second = second
            self._date = self._format_second(second)
        return f"{self._date}.{fraction:06d}"

    def _format_second(self, second: int) -> str:
        return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(second))


class JournalFormatter(LineFormatter):
    """For the journal: priority, package, text; every line on its own."""

    def _line(self, created: float, level: int, package: str, text: str, trace: str) -> str:
        priority = f"<{_PRIORITIES.get(level, 6)}>"
        lines = [f"{package}: {one_line(text)}", *_traceback_lines(trace)]
        return "\n".join(priority + line for line in lines)


class JsonFormatter(LineFormatter):
    """One JSON object: `ts` in UTC with microseconds, `level`, `package`, `msg`, and `trace`."""

    def _line(self, created: float, level: int, package: str, text: str, trace: str) -> str:
        fields = {
            "ts": f"{self._format_timestamp(created)}Z",
            "level": _LEVEL_WORDS.get(level, "info"),
            "package": package,
            "msg": text,
        }
        if trace:
            fields["trace"] = trace
        line = json.dumps(fields, ensure_ascii=False)
        if line.isprintable():
            return line
        return "".join(c if c.isprintable() else json.dumps(c)[1:-1] for c in line)

    def _format_second(self, second: int) -> str:
        return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second))


def formatter_for(log_format: str, to_journal: bool) -> LineFormatter:
    """The formatter of `--log-format`, given whether the lines go to the journal."""
    if log_format == "json":
        return JsonFormatter()
    return JournalFormatter() if to_journal else LineFormatter()


class LineHandler(logging.StreamHandler["TextIO | Outputs"]):
    """Writes records, and a short form of those that cannot be formatted.

    `logging` would print `--- Logging error ---` instead, and lose the cause of a failure.
    """

    def __init__(self, stream: TextIO | Outputs, formatter: LineFormatter) -> None:
        super().__init__(stream)
        self.setFormatter(formatter)
        self._formatter = formatter

    def handleError(self, record: logging.LogRecord) -> None:
        failure = sys.exception()
        try:
            text = record.getMessage()
        except Exception:
            text = str(record.msg)
        error = record.exc_info[1] if record.exc_info else None
        if error is not None:
            text += f": {type(error).__name__}"
        text += f" (cannot log the details: {type(failure).__name__})"
        line = LogLine(record.levelno, record.name.rpartition(".")[2], text)
        with suppress(Exception):  # there is nowhere else to report it
            self.stream.write(self._formatter.format_line(line, record.created) + "\n")
            self.flush()


class RepeatFilter(logging.Filter):
    """Logs each line of a merged package at most once a second, and counts its repetitions.

    Call `flush` about once a second. Lines are compared by their whole text.
    """

    IS_SUMMARY: Final = "is_summary"
    """Records with this attribute are always written."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._now = now
        self._seen: dict[tuple[str, int, str], tuple[float, int]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        package = record.name.rpartition(".")[2]
        if package not in MERGED_PACKAGES or record.exc_info or hasattr(record, self.IS_SUMMARY):
            return True
        key = (package, record.levelno, record.getMessage())
        first, count = self._seen.get(key, (0.0, -1))
        if count < 0 and len(self._seen) >= MAX_MERGED_LINES:
            return True
        self._seen[key] = (first if count >= 0 else self._now(), count + 1)
        return count < 0

    def flush(self) -> list[LogLine]:
        """Return a summary for each line that was first seen a second ago and repeated since."""
        now, due = self._now(), []
        for key, (first, count) in list(self._seen.items()):
            if now - first < MERGE_SECONDS:
                continue
            package, level, text = key
            if count:
                self._seen[key] = (now, 0)
                merged = f"[merged {count} repeated lines in {MERGE_SECONDS:g}s]"
                due.append(LogLine(level, package, f"{text} {merged}"))
            else:
                del self._seen[key]
        return due


def _traceback_lines(trace: str) -> list[str]:
    return [one_line(line) for line in trace.split("\n")] if trace else []


class DedupLogger:
    """Logs each problem of a recurring job once, and again if it was resolved in between."""

    def __init__(self, log: logging.Logger, level: int = logging.WARNING) -> None:
        self._log = log
        self._level = level
        self._last: frozenset[str] = frozenset()

    def update(self, *problems: str) -> None:
        """Log the problems that the last call did not have. No arguments: all are resolved."""
        for problem in dict.fromkeys(problems):
            if problem not in self._last:
                self._log.log(self._level, "%s", problem)
        self._last = frozenset(problems)


class ThrottledLog:
    """Logs warnings that clients can provoke at any rate, and summarizes a flood of them."""

    def __init__(
        self,
        loop: AbstractEventLoop,
        log: logging.Logger,
        text: str,
        summary: str,
        interval_s: float,
        burst: int = 1,
    ) -> None:
        """After `burst` warnings in one interval, each interval gets one line until one is quiet.

        `summary` formats the number of omitted warnings, and the arguments of the last one.
        """
        self._loop = loop
        self._log = log
        self._text = text
        self._summary = summary
        self._interval_s = interval_s
        self._burst = burst
        self._lines_left = 0
        self._timer: TimerHandle | None = None
        self._omitted_count = 0
        self._last_arguments: tuple[str, ...] = ()

    def warn(self, *arguments: str) -> None:
        """Log a warning, or only count it if others were logged recently."""
        if self._timer is None:
            self._lines_left = self._burst
            self._timer = self._loop.call_later(self._interval_s, self._on_interval)
        if self._lines_left:
            self._lines_left -= 1
            self._log.warning(self._text, *arguments)
        else:
            self._omitted_count += 1
            self._last_arguments = arguments

    def close(self) -> None:
        """Log the warnings that have only been counted so far."""
        if self._timer is not None:
            self._timer.cancel()
        self._flush()

    def _on_interval(self) -> None:
        has_more = self._omitted_count > 0
        self._flush()
        if has_more:
            self._timer = self._loop.call_later(self._interval_s, self._on_interval)

    def _flush(self) -> None:
        count, self._omitted_count, self._timer = self._omitted_count, 0, None
        if count:
            self._log.warning(self._summary, count, *self._last_arguments)
