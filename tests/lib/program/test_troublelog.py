"""A lasting trouble is logged once, and again if it was over in between."""

import logging

from kvraft.lib.program.logs import DedupLogger, logger


def test_a_problem_is_logged_when_it_begins(caplog):
    problems = DedupLogger(logger("fleet"), logging.ERROR)
    for now in (["a", "b"], ["b", "a", "100 %s"], ["b"], [], ["b", "b"]):
        problems.update(*now)
    assert caplog.messages == ["a", "b", "100 %s", "b"]
    assert {record.levelno for record in caplog.records} == {logging.ERROR}
