"""kvraft/lib/program/logs.py: log formats, levels and merging of repeated lines."""

import io
import json
import logging
import re

import pytest

from kvraft.lib.program import logs
from kvraft.lib.program.logs import (
    MAX_MERGED_LINES,
    NOTICE,
    TRACE,
    DedupLogger,
    JsonFormatter,
    LineFormatter,
    LogLine,
    RepeatFilter,
    logger,
)

LINE = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6} ([CEWNIDT]) \| (\w+): (.*)")


@pytest.fixture(autouse=True)
def _restored():
    """Restore the logging configuration after each test."""
    root = logging.getLogger(logs.ROOT)
    loggers = [root, *map(logging.getLogger, ("asyncio", "aiohttp"))]
    before = [(log, log.handlers[:], log.propagate) for log in loggers]
    level = root.level
    flags = (logging.logThreads, logging.logProcesses, logging.logMultiprocessing)
    yield
    logs.set_levels(level)
    for log, handlers, propagate in before:
        log.handlers[:], log.propagate = handlers, propagate
    logging.logThreads, logging.logProcesses, logging.logMultiprocessing = flags


@pytest.fixture
def stream():
    """Receives the log, in the default format."""
    made = io.StringIO()
    logs.configure(stream=made)
    return made


def _fail(package, text, *values, why="why"):
    """Log an exception."""
    try:
        raise ValueError(why)
    except ValueError:
        logs.logger(package).exception(text, *values)


def _lines(stream):
    found = [LINE.fullmatch(line) for line in stream.getvalue().splitlines()]
    assert all(found), stream.getvalue()
    return [match.groups() for match in found if match]


def test_text_line_has_timestamp_level_package_and_message(monkeypatch):
    monkeypatch.setattr("time.localtime", __import__("time").gmtime)
    line = LogLine(logging.INFO, "etcdserver", "name = default")
    formatter = LineFormatter()
    for now, date in (
        (0.25, "00:00:00.250000"),
        (0.5, "00:00:00.500000"),
        (61.0, "00:01:01.000000"),
    ):
        text = formatter.format_line(line, now)
        assert text == f"1970-01-01 {date} I | etcdserver: name = default"


def test_every_level_has_its_letter(stream):
    logs.configure(TRACE, stream=stream)
    log = logs.logger("raft")
    levels = (TRACE, logging.DEBUG, logging.INFO, NOTICE, logging.WARNING, logging.ERROR)
    for level in (*levels, logging.CRITICAL):
        log.log(level, "%d", level)
    assert "".join(letter for letter, _package, _text in _lines(stream)) == "TDINWEC"


def test_log_level_can_be_set_per_package(stream):
    logs.configure(logging.INFO, [("quiet", logging.ERROR), ("loud", logging.DEBUG)], stream)
    for package in ("quiet", "loud", "other"):
        for level in (logging.DEBUG, logging.INFO, logging.ERROR):
            logs.logger(package).log(level, "x")
    assert [(letter, package) for letter, package, _text in _lines(stream)] == [
        ("E", "quiet"),
        ("D", "loud"),
        ("I", "loud"),
        ("E", "loud"),
        ("I", "other"),
        ("E", "other"),
    ]
    logs.set_levels(logging.INFO)
    assert logs.logger("quiet").isEnabledFor(logging.INFO)
    assert not logs.logger("loud").isEnabledFor(logging.DEBUG)
    logs.set_levels(logging.INFO, [("*", logging.ERROR)])
    assert not logs.logger("other").isEnabledFor(logging.WARNING)


def test_configuring_twice_does_not_double_the_lines():
    old, new = io.StringIO(), io.StringIO()
    logs.configure(stream=old)
    logs.configure(stream=new)
    logs.logger("raft").info("x")
    assert old.getvalue() == ""
    assert len(_lines(new)) == 1


def test_a_client_cannot_forge_a_line(stream):
    logs.logger("etcdhttp").info("no such user: %s", "x\n2026 C | raft: lost\r\x1b[2J\té")
    (line,) = _lines(stream)
    assert line[2] == "no such user: x\\n2026 C | raft: lost\\r\\x1b[2J\té"


UNPRINTABLE = "\x9b2J \x85 \u2028 \u202e \u2066 \x7f \ufeff \U000e0041 \udc9b"


@pytest.mark.parametrize("form", ["text", "journal", "json"])
def test_control_characters_are_escaped(stream, form):
    formatter = logs.formatter_for("json" if form == "json" else "text", form == "journal")
    logs.configure(stream=stream, formatter=formatter)
    _fail("etcdhttp", "no such user: %s", UNPRINTABLE, why=UNPRINTABLE)
    text = stream.getvalue()
    assert text.replace("\n", "").isprintable()
    if form == "json":
        assert json.loads(text)["msg"] == f"no such user: {UNPRINTABLE}"
    else:
        shown = r"\x9b2J \x85 \u2028 \u202e \u2066 \x7f \ufeff \U000e0041 \x9b"
        assert f"no such user: {shown}\n" in text
        assert text.endswith(f"ValueError: {shown}\n")


@pytest.mark.parametrize("form", ["text", "journal", "json"])
def test_passwords_in_urls_are_redacted(stream, form):
    formatter = logs.formatter_for("json" if form == "json" else "text", form == "journal")
    logs.configure(stream=stream, formatter=formatter)
    url = "https://user:secret@d.example.com/token"
    _fail("discovery", "discovery URL= %s", url, why=url)
    text = stream.getvalue() + formatter.format_line(LogLine(logging.INFO, "flags", url), 0)
    assert "secret" not in text
    assert text.count("https://***@d.example.com/token") == 3


def test_traceback_follows_its_log_line(stream):
    _fail("etcdserver", "failed")
    first, *rest = stream.getvalue().splitlines()
    assert first.endswith(" E | etcdserver: failed")
    assert rest[0].startswith("Traceback")
    assert rest[-1] == "ValueError: why"


def test_emit_logs_collected_lines_verbatim_and_filters_by_level(stream):
    logs.emit([LogLine(logging.WARNING, "flags", "100% %s"), LogLine(logging.DEBUG, "x", "y")])
    assert _lines(stream) == [("W", "flags", "100% %s")]


@pytest.mark.parametrize(
    ("text", "level"),
    [
        ("CRITICAL", logging.CRITICAL),
        ("c", logging.CRITICAL),
        ("Error", logging.ERROR),
        ("0", logging.ERROR),
        ("W", logging.WARNING),
        ("2", NOTICE),
        ("info", logging.INFO),
        ("4", logging.DEBUG),
        ("TRACE", TRACE),
        ("5", TRACE),
        ("6", None),
        ("", None),
        ("loud", None),
        ("¹", None),
    ],
)
def test_parse_level_maps_text_to_a_log_level(text, level):
    assert logs.parse_level(text) == level


def test_json_format_writes_one_object_per_line():
    line = LogLine(NOTICE, "osutil", 'a "quoted"\nend é')
    text = JsonFormatter().format_line(line, 61.25)
    assert json.loads(text) == {
        "ts": "1970-01-01T00:01:01.250000Z",
        "level": "notice",
        "package": "osutil",
        "msg": 'a "quoted"\nend é',
    }
    assert "\n" not in text


def test_traceback_is_a_json_field(stream):
    logs.configure(stream=stream, formatter=JsonFormatter())
    _fail("etcdserver", "failed")
    (text,) = stream.getvalue().splitlines()
    found = json.loads(text)
    assert (found["level"], found["msg"]) == ("error", "failed")
    assert found["trace"].endswith("ValueError: why")


def test_the_journal_gets_priorities_instead_of_dates(stream):
    logs.configure(TRACE, stream=stream, formatter=logs.formatter_for("text", to_journal=True))
    levels = (logging.CRITICAL, logging.ERROR, logging.WARNING, NOTICE, logging.INFO, TRACE)
    for level in levels:
        logs.logger("raft").log(level, "x\ny")
    assert stream.getvalue() == "".join(f"<{n}>raft: x\\ny\n" for n in (2, 3, 4, 5, 6, 7))
    stream.truncate(0)
    _fail("etcdserver", "failed")
    assert all(line.startswith("<3>") for line in stream.getvalue().strip("\0").splitlines())


def test_library_messages_have_the_same_format(stream):
    logging.getLogger("asyncio").error("a task failed")
    assert _lines(stream) == [("E", "asyncio", "a task failed")]


class _Clock:
    now = 100.0

    def __call__(self):
        return self.now


def _record(package, text, *args):
    return logging.LogRecord(f"kvraft.{package}", logging.ERROR, "", 0, text, args, None)


def test_repeated_lines_are_merged():
    clock = _Clock()
    repeats = RepeatFilter(clock)
    assert repeats.filter(_record("etcdhttp", "failed: %s", "a"))
    assert not repeats.filter(_record("etcdhttp", "failed: %s", "a"))
    assert not repeats.filter(_record("etcdhttp", "failed: a"))
    assert repeats.filter(_record("etcdhttp", "failed: %s", "b"))
    assert repeats.filter(_record("etcdserver", "failed: a"))
    assert repeats.filter(_record("etcdserver", "failed: a"))
    clock.now += 0.9
    assert repeats.flush() == []
    clock.now += 0.1
    text = "failed: a [merged 2 repeated lines in 1s]"
    assert repeats.flush() == [LogLine(logging.ERROR, "etcdhttp", text)]
    assert not repeats.filter(_record("etcdhttp", "failed: a"))
    assert repeats.filter(_record("etcdhttp", "failed: b"))
    clock.now += 1
    (line,) = repeats.flush()
    assert line.text == "failed: a [merged 1 repeated lines in 1s]"
    clock.now += 1
    assert repeats.flush() == []
    assert repeats.filter(_record("etcdhttp", "failed: a"))


def test_repeat_filter_tracks_a_limited_number_of_lines():
    repeats = RepeatFilter(_Clock())
    for number in range(MAX_MERGED_LINES):
        assert repeats.filter(_record("rafthttp", "line %d", number))
    for _again in range(2):
        assert repeats.filter(_record("rafthttp", "one more"))
    assert not repeats.filter(_record("rafthttp", "line 0"))


def test_flush_logs_a_summary_of_merged_lines(stream, monkeypatch):
    monkeypatch.setattr(logs, "MERGE_SECONDS", 0.0)
    for _time in range(5):
        logs.logger("etcdhttp").error("failed")
    logs.flush_repeats()
    assert [text for _letter, _package, text in _lines(stream)] == [
        "failed",
        "failed [merged 4 repeated lines in 0s]",
    ]


def test_persistent_error_is_logged_only_when_it_begins(caplog):
    problems = DedupLogger(logger("fleet"), logging.ERROR)
    for now in (["a", "b"], ["b", "a", "100 %s"], ["b"], [], ["b", "b"]):
        problems.update(*now)
    assert caplog.messages == ["a", "b", "100 %s", "b"]
    assert {record.levelno for record in caplog.records} == {logging.ERROR}


def test_the_cause_is_logged_if_its_traceback_cannot_be_formatted(stream, monkeypatch, capsys):
    def fail(*_):
        raise MemoryError

    monkeypatch.setattr(LineFormatter, "formatException", fail)
    logger("etcdserver").critical("cannot reach %s", "http://u:secret@a", exc_info=KeyError(1))
    ((letter, package, text),) = _lines(stream)
    assert (letter, package) == ("C", "etcdserver")
    assert text.startswith("cannot reach http://")
    assert text.endswith(": KeyError (cannot log the details: MemoryError)")
    assert "secret" not in text
    assert capsys.readouterr().err == ""


def test_a_line_with_wrong_arguments_is_logged_without_them(stream):
    logs.LineHandler(stream, LineFormatter()).emit(_record("raft", "term %d", "x"))
    assert _lines(stream) == [("E", "raft", "term %d (cannot log the details: TypeError)")]
