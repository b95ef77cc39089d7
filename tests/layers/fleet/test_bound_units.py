"""Which inactive units the agent has to start again."""

import pytest

from kvraft.layers.fleet.backend import RunState
from kvraft.layers.fleet.bound_units import BoundUnits
from kvraft.layers.fleet.start_job import StartJob
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.fleets import a_unit

pytestmark = pytest.mark.asyncio

WEB, DB = "web.service", "db.service"
UNITS = {WEB: a_unit(WEB, parse(f"[Unit]\nRequires={DB}\n")), DB: a_unit(DB)}
RUNNING = dict.fromkeys(UNITS, RunState("loaded", "active", "running"))
WAITING = {
    WEB: RunState("loaded", "inactive", "dead", StartJob.QUEUED),
    DB: RunState("loaded", "activating", "auto-restart"),
}


class WaitingBackend:
    async def states(self, _names):
        return WAITING


async def test_unit_that_waits_during_its_automatic_restart_is_not_started_again():
    """Another start would repeat its setup jobs."""
    bound = BoundUnits(WaitingBackend())
    for states in (RUNNING, WAITING, RUNNING):
        await bound.observe(states, UNITS.values(), 0.0)
    assert bound.restartable() == {}


async def test_waiting_unit_returns_after_an_operator_has_restarted_its_dependency():
    bound = BoundUnits(WaitingBackend())
    await bound.before_stop(DB, UNITS, UNITS)
    assert bound.stopped_by == {WEB: {DB}}
