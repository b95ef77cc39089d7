"""Fixtures for the tests of discovery."""

import logging

import pytest

from kvraft.lib.program import logs


@pytest.fixture
def logged(caplog):
    """Returns the lines that discovery has logged, without their dates."""
    logs.configure()
    logging.getLogger(logs.ROOT).propagate = True
    caplog.set_level(logging.INFO)
    return lambda: [
        logs.LineFormatter().format(record).split(" ", 2)[2]
        for record in caplog.records
        if record.name == "kvraft.discovery" and "cluster created" not in record.getMessage()
    ]
