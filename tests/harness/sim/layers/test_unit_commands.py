"""Overlapping commands explain only the states of orders that respect real time."""

import asyncio
from types import SimpleNamespace

import pytest

from jepsen_like.sim.layers.unit_commands import UnitCommands
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.unit_file import parse

NAME = "web.service"


@pytest.mark.asyncio
async def test_many_commands_keep_their_order_beside_a_slow_one():
    slow, *quick = (parse(f"[Service]\nExecStart=/bin/sleep {number}\n") for number in range(30))
    began, released = asyncio.Event(), asyncio.Event()

    async def submit(name, file, desired):
        if file is slow:
            began.set()
            await released.wait()

    commands = UnitCommands(SimpleNamespace(submit=submit))
    task = asyncio.create_task(commands.submit(NAME, slow, DesiredState.LOADED))
    await began.wait()
    for file in quick:
        await commands.submit(NAME, file, DesiredState.LOADED)
    released.set()
    await task

    def is_explained(file):
        unit = SimpleNamespace(name=NAME, file=file, desired=DesiredState.LOADED)
        return not commands.problems([unit])

    assert list(filter(is_explained, (slow, *quick))) == [slow, quick[-1]]
