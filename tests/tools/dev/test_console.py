"""The commands that `kvraft dev` takes, on a cluster."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from kvraft.testing.control import AsyncCluster
from kvraft.tools.dev.console import COMMANDS, Console, Notify
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


@asynccontextmanager
async def console(size: int, notify: Notify | None = None) -> AsyncIterator[Console]:
    async with AsyncCluster(size) as cluster:
        console = Console(cluster, notify)
        try:
            yield console
        finally:
            await console.close()


async def test_fault_commands_act_on_the_cluster_and_report_it() -> None:
    async with console(3) as shell:
        cluster = shell.cluster

        async def run(line: str) -> str:
            return (await shell.execute(line)).text

        assert await run("wait") == "m1 is the leader."
        first = "m1"
        assert f"{first}  {cluster.url(first)}    leader     term " in await run("status")
        assert await run("kill") == (f'Killed {first}; "start {first}" restarts it.')
        assert "stopped" in await run("status")
        assert "No leader" in await run("status")
        second = await cluster.wait_leader()
        assert await run(f"start {first}") == f"Restarted {first} at {cluster.url(first)}."
        await cluster.wait_leader()
        assert await run(f"stop {first}") == f'Stopped {first}; "start {first}" restarts it.'
        await run(f"start {first}")
        assert await run(f"pause {second}") == (f'Paused {second}; "resume {second}" resumes it.')
        assert f"{second}  {cluster.url(second)}    paused " in await run("status")
        assert await run("resume") == f"Resumed {second}."
        assert await run("resume") == "No member was paused."
        await run("pause m1")
        await run("pause m2")
        assert await run("resume") == "Resumed m1, m2."
        await cluster.wait_leader()
        assert await run("partition m1") == (
            'Partitioned: m1 | m2 m3. Clients still reach every member; "heal" reconnects them.'
        )
        assert (await run("partition m1,m2 m3")).startswith("Partitioned: m1 m2 | m3.")
        await cluster.wait_leader()
        assert "Partitioned: " in await run("partition")
        assert await run("heal") == "All members are connected."
        await cluster.wait_leader()
        assert await run("set /a 1 --ttl 30") == "1"
        assert await run("advance 30") == "30 seconds have passed for keys with a TTL."
        assert await run("ls") == "/ is empty."


async def test_member_commands_work_on_observers() -> None:
    async with console(1) as shell:
        cluster = shell.cluster
        await cluster.add_observer()

        async def run(line: str) -> str:
            return (await shell.execute(line)).text

        row = f"  o1  {cluster.url('o1'):<24}  "
        assert (await run("status")).endswith(f"{row}observer   term 2, index 3, follows m1")
        assert await run("partition o1") == (
            'Partitioned: o1 | m1. Clients still reach every member; "heal" reconnects them.'
        )
        assert (await run("status")).endswith("index 3, follows no member")
        assert await run("heal") == "All members are connected."
        assert await run("set /a 1") == "1"
        assert await run("wait") == "m1 is the leader."
        status = await shell.execute("status")
        assert status.fields is not None
        assert status.fields["observers"] == [
            {
                "name": "o1",
                "url": cluster.url("o1"),
                "state": "observer",
                "term": 2,
                "index": 4,
                "source": "m1",
            }
        ]
        assert await run("pause o1") == ('Paused o1; "resume o1" resumes it.')
        assert (await run("status")).endswith(f"{row}paused     term 2, index 4")
        assert await run("kill o1") == 'Killed o1; "start o1" restarts it.'
        assert (await run("status")).endswith(f"{row}stopped")
        assert await run("start o1") == f"Restarted o1 at {cluster.url('o1')}."
        assert shell.complete("kill ") == ["m1", "o1"]


async def test_keys_are_written_read_and_watched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvraft.tools.dev.console.TIMEOUT_S", 60.0)
    events: asyncio.Queue[str] = asyncio.Queue()
    async with console(1, events.put) as using, asyncio.timeout(60):
        for line, expected in (
            ("watch", "No watch is active."),
            ("watch /a", 'Watching /a recursively; type "watch" to stop.'),
            ("set /a/b 'two words'", "two words"),
            ('set /a/c "\x1b[31m" --ttl 9', "\\x1b[31m"),
            ("set /other 1", "1"),
            ("get /a/b", "two words"),
            ("get /a", '/a is a directory; "ls /a" lists it.'),
            ("get /x", "100: Key not found (/x) [6]"),
            ("ls", "/a/\n/a/b\n/a/c\n/other"),
            ("ls /a", "/a/b\n/a/c"),
            ("ls /other", "/other"),
            (
                "set /a",
                "Expected a key and a value; quote a value with spaces. Usage: set KEY VALUE",
            ),
            ("set /a b --ttl x", "Invalid TTL 'x': expected a duration such as 500ms"),
            ("set /a 'b", "No closing quotation: set /a 'b"),
        ):
            assert (await using.execute(line)).text.startswith(expected), line
        assert [await events.get(), await events.get()] == [
            "[set] /a/b two words",
            "[set] /a/c \\x1b[31m",
        ]
        assert (await using.execute("watch")).text == "Stopped watching."
        await using.execute("set /a/b 3")
        assert events.empty()
        status = await using.execute("status")
        assert status.text.endswith("index 7")
        assert status.fields is not None
        (member,) = status.fields["members"]
        assert member == {
            "name": "m1",
            "url": using.cluster.url("m1"),
            "state": "leader",
            "term": 2,
            "index": 7,
        }


async def test_failing_command_reports_its_error_instead_of_raising(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with console(3) as broken:
        cluster = broken.cluster
        async with cluster.client() as client:
            ids = {member.name: member.id for member in await client.members()}
            await client.remove_member(ids["m3"])
        await until(lambda: not cluster.status("m3").running)
        assert (await broken.execute("start m3")).text == (
            "m3 was removed from the cluster and cannot rejoin"
        )
        assert "  removed" in (await broken.execute("status")).text

        async def fail(name: str) -> None:
            raise OSError(28, "No space left on device")

        await broken.execute("kill m2")
        monkeypatch.setattr(cluster, "restart", fail)
        assert await broken.execute("start m2") == (
            "start m2: [Errno 28] No space left on device",
            None,
        )


async def test_commands_members_and_keys_are_completed() -> None:
    async with console(2) as typed:
        await typed.execute("set /colours/sky blue")
        await typed.execute("set /size 7")
        await typed.execute("ls")
        for text, choices in (
            ("get /c", ["/colours/", "/colours/sky"]),
            ("watch ", ["/colours/", "/colours/sky", "/size"]),
            ("set /size /", []),
            ("st", ["status", "stop", "start"]),
            ("q", ["quit"]),
            ("kill ", ["m1", "m2"]),
            ("partition m1,m", ["m1", "m2"]),
            ("heal m", []),
            ("explode m", []),
        ):
            assert typed.complete(text) == choices, text


async def test_invalid_command_gets_an_explanation() -> None:
    examples = "expected a duration such as 500ms, 30s, 1h30m or 1d"
    async with console(1) as shell:
        for line, expected in (
            ("", ""),
            ("   ", ""),
            ("explode", 'Unknown command "explode"; type "help" for a list.'),
            ("stop", "Missing argument. Usage: stop MEMBER"),
            ("start m1 m2", "Unexpected argument 'm2'. Usage: start MEMBER"),
            ("heal all", "Unexpected argument 'all'. Usage: heal"),
            ("advance soon", f"Invalid time 'soon': {examples}. Usage: advance SECONDS"),
            ("advance -1", f"Invalid time '-1': {examples}. Usage: advance SECONDS"),
            ("stop m2", "unknown member 'm2'; choose from m1"),
            ("start m1", "m1 is already running."),
            (
                "partition m1,m1",
                "cannot partition: a member is listed twice; put it in only one group",
            ),
        ):
            assert (await shell.execute(line)).text == expected, line


async def test_help_names_every_command() -> None:
    async with console(1) as shell:
        lines = (await shell.execute("help")).text.splitlines()
    assert [line.split()[0] for line in lines] == [*COMMANDS, "quit"]
    assert all(len(line) < 80 for line in lines)
