"""Helpers for the startup tests: parsed settings, startup errors and log lines."""

import pytest

from kvraft.lib.program.logs import LineFormatter
from kvraft.lib.program.process import StartRefused
from kvraft.server.bootstrap import settings


def parsed(*words, environ=None):
    """The settings of a valid command line."""
    outcome = settings.parse(words, environ or {})
    assert isinstance(outcome, settings.ServerSettings), outcome
    return outcome


def no_context():
    raise AssertionError("no connection uses TLS here")


def refusal(call, *arguments):
    with pytest.raises(StartRefused) as caught:
        call(*arguments)
    return caught.value


def shown(outcome):
    """The `lines` of an outcome as they are logged, without the date."""
    return [LineFormatter().format_line(line, 0).split(" ", 2)[2] for line in outcome.lines]
