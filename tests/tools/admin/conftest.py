"""Fixtures for the tests of the operators' commands."""

from types import SimpleNamespace

import pytest

from kvraft.tools.admin import commands as tools


@pytest.fixture
def run(capsys):
    """Runs a command as main would, and returns what it printed."""

    def runner(*words):
        name, *rest = map(str, words)
        try:
            code = tools.COMMANDS[name](rest)
        except SystemExit as ended:
            code = int(ended.code or 0)
        out, err = capsys.readouterr()
        return SimpleNamespace(code=code, out=out, err=err)

    return runner
