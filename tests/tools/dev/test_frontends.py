"""The output of `kvraft dev` at a terminal and in a pipe."""

import asyncio
import io
import json
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from kvraft.testing.control import AsyncCluster
from kvraft.tools.dev import frontends
from kvraft.tools.dev.frontends import PipeFrontend, TerminalFrontend
from kvraft.tools.dev.terminal import Screen
from tests.support.loops import until
from tests.support.terminals import Terminal

pytestmark = pytest.mark.asyncio


class _SlowToKill(AsyncCluster):
    """A cluster whose `kill` returns long after the member has stopped."""

    async def kill(self, name: str | None = None) -> str:
        killed = await super().kill(name)
        await asyncio.sleep(20 * frontends.POLL_S)
        return killed


@asynccontextmanager
async def typing(cluster: AsyncCluster, out: io.StringIO) -> AsyncIterator[Callable[[str], None]]:
    """Run a terminal frontend; yield a function that types a line, and quit on exit."""
    frontend = TerminalFrontend(cluster, Screen(out, {}), None)
    running = asyncio.create_task(frontend.run())
    yield frontend._lines.put_nowait
    frontend._lines.put_nowait("quit")
    await running
    await frontend.close()


async def shown(out: io.StringIO, text: str) -> None:
    await until(lambda: text in out.getvalue())


async def test_changes_are_printed_after_the_result_of_their_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(frontends, "POLL_S", 0.001)
    out = io.StringIO()
    async with _SlowToKill(3) as cluster, typing(cluster, out) as type_line:
        type_line("kill")
        await shown(out, " is the leader in term ")
    assert out.getvalue().startswith("Killed m1;")


async def test_observer_switching_to_another_member_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(frontends, "POLL_S", 0.001)
    out = io.StringIO()
    async with AsyncCluster(3) as cluster:
        await cluster.add_observer()
        source = cluster.source("o1")
        async with typing(cluster, out) as type_line:
            type_line(f"kill {source}")
            await shown(out, "o1 follows m")
        assert f"o1 follows {source}" not in out.getvalue()


async def test_slow_command_prints_why_it_is_still_running(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frontends, "PROGRESS_NOTE_S", 0.005)
    out = Terminal()
    async with AsyncCluster(3) as cluster, typing(cluster, out) as type_line:
        await cluster.kill("m2")
        await cluster.kill("m3")
        type_line("wait")
        await shown(out, 'still running "wait": there is no leader')
        await cluster.restart("m2")
        await shown(out, " is the leader.\n")


async def test_member_that_stops_by_itself_is_reported() -> None:
    out = io.StringIO()
    async with AsyncCluster(3) as cluster, typing(cluster, out):
        async with cluster.client() as client:
            ids = {member.name: member.id for member in await client.members()}
            await client.remove_member(ids["m2"])
        await shown(out, "m2 has stopped: it was removed from its cluster\n")


# --- a pipe ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("given", "responses"),
    [
        (b"", []),
        (b"heal\n\nadvance 1", [{"ok": True}] * 3),
        (b"heal\nquit\nheal\n", [{"ok": True}] * 2),
        (
            b"watch /\nset /a " + b"x" * 50 + b"\nheal\n",
            [
                {
                    "ok": False,
                    "error": "watch is not available with --json; watch over HTTP instead",
                },
                {"ok": False, "error": "line too long: it must be shorter than 40 bytes"},
            ],
        ),
    ],
)
async def test_commands_get_responses_until_the_input_ends(
    given: bytes, responses: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(frontends, "LINE_MAX_BYTES", 40)
    read, write = os.pipe()
    out = io.StringIO()
    with os.fdopen(read):
        os.write(write, given)
        os.close(write)
        async with AsyncCluster(1) as cluster, asyncio.timeout(60):
            frontend = PipeFrontend(cluster, Screen(out, {}), read)
            await frontend.run()
            await frontend.close()
    first, *rest = map(json.loads, out.getvalue().splitlines())
    assert (first["leader"], len(first["members"])) == ("m1", 1)
    assert rest == responses
