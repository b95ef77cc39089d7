"""The commands of `kvraft dev`: they inject and heal faults, and read and write keys.

A failing command never stops the cluster: its result reports the error.
"""

import asyncio
import shlex
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple

from kvraft.client.errors import ClientError
from kvraft.client.model import Result, Resync, WatchEvent
from kvraft.lib.go.durations import parse_seconds, parse_whole
from kvraft.lib.quoting import escape_controls
from kvraft.testing.control import OBSERVER, AsyncCluster, ControlError
lazy from kvraft.client.client import Client
lazy from kvraft.client.operations import Watching

type Notify = Callable[[str], Awaitable[None]]
TIMEOUT_S: Final = 5.0
"""The timeout of an operation and of starting a watch; short, as the next command has to wait."""
MAX_COMPLETION_KEYS: Final = 1000
"""Keys that are remembered for completion; more would be hard to choose from."""


class CommandResult(NamedTuple):
    """The result of a command: text for a terminal, and fields for JSON."""

    text: str
    fields: Mapping[str, object] | None = None
    """None if the command failed; the text has the reason."""


class KeyCommands:
    """The commands on keys, with at most one watch; connects on first use."""

    def __init__(self, cluster: AsyncCluster, notify: Notify | None) -> None:
        """`notify` receives one line per watch event; None: watches are not possible."""
        self._cluster = cluster
        self._notify = notify
        self._cached_client: Client | None = None
        self._watch: Watching | None = None
        self._watch_task: asyncio.Task[None] | None = None
        self.recent_keys: list[str] = []
        """Keys that were shown or written here, most recent first; for completion."""

    async def get(self, key: str) -> CommandResult:
        result = await self._client().get(key)
        if result.node.dir:
            return CommandResult(f'{result.key} is a directory; "ls {result.key}" lists it.')
        return self._describe_key(result)

    async def set(self, key: str, value: str, ttl: int | None) -> CommandResult:
        """Set a key; `ttl` is in seconds."""
        return self._describe_key(await self._client().set(key, value, ttl=ttl))

    async def ls(self, key: str) -> CommandResult:
        """List all keys below `key`, in order; directories end with a slash."""
        top = (await self._client().get(key, recursive=True, sorted=True)).node
        keys = [node.key + "/" * node.dir for node in top.walk() if node is not top or not node.dir]
        self._remember_keys(*keys)
        return CommandResult(
            "\n".join(map(escape_controls, keys)) or f"{top.key} is empty.", {"keys": keys}
        )

    async def watch(self, key: str | None) -> CommandResult:
        """Report all changes at and below a key from now on; None stops the watch."""
        if self._notify is None:
            return CommandResult("watch is not available with --json; watch over HTTP instead")
        watched = self._watch is not None
        await self._unwatch()
        if key is None:
            return CommandResult("Stopped watching." if watched else "No watch is active.", {})
        watch = self._client().watch(key, recursive=True)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                self._watch = await watch.__aenter__()
        except TimeoutError:
            return CommandResult("Cannot start the watch: no member responded in time.")
        self._watch_task = asyncio.create_task(self._report_events(self._watch, self._notify))
        return CommandResult(f'Watching {key} recursively; type "watch" to stop.', {})

    async def close(self) -> None:
        await self._unwatch()
        if self._cached_client is not None:
            await self._cached_client.close()

    def _client(self) -> Client:
        if self._cached_client is None:
            self._cached_client = self._cluster.client(timeout_s=TIMEOUT_S)
        return self._cached_client

    async def _unwatch(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None and self._watch_task is not None:
            await watch.aclose()
            # Cancel the task, because it may be waiting to print an event.
            # It cannot print until the current command has finished.
            self._watch_task.cancel()
            await asyncio.wait((self._watch_task,))

    async def _report_events(self, watch: Watching, notify: Notify) -> None:
        try:
            async for event in watch:
                if not isinstance(event, Resync):
                    self._remember_keys(event.key)
                await notify(_format_event(event))
        except ClientError as error:
            await notify(f"The watch failed: {error}")

    def _remember_keys(self, *keys: str) -> None:
        self.recent_keys = list(dict.fromkeys((*keys, *self.recent_keys)))[:MAX_COMPLETION_KEYS]

    def _describe_key(self, result: Result) -> CommandResult:
        node = result.node
        self._remember_keys(node.key)
        fields = {"key": node.key, "value": node.value, "modified_index": node.modified_index}
        return CommandResult(escape_controls(node.value or ""), fields)


def _format_event(event: WatchEvent | Resync) -> str:
    if isinstance(event, Resync):
        return f"[events were lost] {event.reason}"
    value = "" if event.value is None else f" {event.value}"
    return escape_controls(f"[{event.action}] {event.key}{value}")


QUIT_COMMANDS: Final = ("quit", "exit", "q")
_NO_LEADER: Final = "No leader: there is no quorum, or an election is in progress."
_TTL_FLAG: Final = "--ttl"


class Command(NamedTuple):
    """A command, with a text that names its arguments."""

    arguments: str
    summary: str
    run: Callable[[Console, Sequence[str]], Awaitable[CommandResult]]


class UsageError(Exception):
    """Invalid arguments of a command; the message is shown to the user."""


class Console:
    """Executes commands on a cluster, one at a time."""

    def __init__(self, cluster: AsyncCluster, notify: Notify | None = None) -> None:
        """`notify`: see `KeyCommands`."""
        self.cluster = cluster
        self.keys = KeyCommands(cluster, notify)

    async def execute(self, line: str) -> CommandResult:
        """Execute one line. Failures are reported in the result."""
        try:
            words = shlex.split(line)
        except ValueError as error:
            return CommandResult(f"{error}: {line}")
        if not words:
            return CommandResult("", {})
        name, *arguments = words
        command = COMMANDS.get(name)
        if command is None:
            return CommandResult(f'Unknown command "{name}"; type "help" for a list.')
        try:
            return await command.run(self, arguments)
        except UsageError as error:
            return CommandResult(f"{error} Usage: {name} {command.arguments}".rstrip())
        except (ControlError, ClientError) as error:
            return CommandResult(str(error))
        except Exception as error:
            # A member's disk error or a bug fails only this command.
            # The other members keep running.
            return CommandResult(f"{line.strip()}: {str(error) or type(error).__name__}")

    def complete(self, text: str) -> Sequence[str]:
        """Complete the last word of a line to a command, a member, or a key seen before."""
        *before, word = text.lstrip().split(" ")
        if not before:
            return [name for name in (*COMMANDS, QUIT_COMMANDS[0]) if name.startswith(word)]
        command = COMMANDS.get(before[0])
        if command is None:
            return []
        if "KEY" in command.arguments and len(before) == 1:
            return [key for key in sorted(self.keys.recent_keys) if key.startswith(word)]
        if "MEMBER" in command.arguments or "GROUP" in command.arguments:
            last = word.rpartition(",")[2]
            names = (*self.cluster.members, *self.cluster.observers)
            return [name for name in names if name.startswith(last)]
        return []

    async def close(self) -> None:
        """Close the console's watch and client; the cluster keeps running."""
        await self.keys.close()


# --- the cluster -------------------------------------------------------------------------------


async def _status(console: Console, arguments: Sequence[str]) -> CommandResult:
    _no_argument(arguments)
    return status(console.cluster)


def status(cluster: AsyncCluster) -> CommandResult:
    """Return the status of all members and observers; the text has a line for each."""
    members = [_status_fields(cluster, name) for name in cluster.members]
    observers = [
        {**_status_fields(cluster, name), "source": cluster.source(name)}
        for name in cluster.observers
    ]
    rows = [_format_status_row(fields) for fields in (*members, *observers)]
    if cluster.leader is None:
        rows.append(f"  {_NO_LEADER}")
    fields = {"leader": cluster.leader, "members": members, "observers": observers}
    return CommandResult("\n".join(rows), fields)


def _status_fields(cluster: AsyncCluster, name: str) -> dict[str, object]:
    one = cluster.status(name)
    index = cluster.index(name) if one.running else 0
    return {"name": name, "url": one.url, "state": one.state, "term": one.term, "index": index}


def _format_status_row(fields: Mapping[str, object]) -> str:
    row = f"  {fields['name']}  {fields['url']:<24}  {fields['state']:<10}"
    if fields["term"]:
        row += f" term {fields['term']}, index {fields['index']}"
    if fields["state"] == OBSERVER:
        row += f", follows {fields['source'] or 'no member'}"
    return row.rstrip()


async def _stop(console: Console, arguments: Sequence[str]) -> CommandResult:
    name = _one_argument(arguments)
    await console.cluster.stop(name)
    return CommandResult(f'Stopped {name}; "start {name}" restarts it.', {"member": name})


async def _kill(console: Console, arguments: Sequence[str]) -> CommandResult:
    name = await console.cluster.kill(_optional_argument(arguments))
    return CommandResult(f'Killed {name}; "start {name}" restarts it.', {"member": name})


async def _start(console: Console, arguments: Sequence[str]) -> CommandResult:
    name = _one_argument(arguments)
    if console.cluster.status(name).running:
        return CommandResult(f"{name} is already running.", {"member": name})
    await console.cluster.restart(name)
    return CommandResult(f"Restarted {name} at {console.cluster.url(name)}.", {"member": name})


async def _pause(console: Console, arguments: Sequence[str]) -> CommandResult:
    name = await console.cluster.pause(_optional_argument(arguments))
    return CommandResult(f'Paused {name}; "resume {name}" resumes it.', {"member": name})


async def _resume(console: Console, arguments: Sequence[str]) -> CommandResult:
    resumed = await console.cluster.resume(_optional_argument(arguments))
    text = f"Resumed {', '.join(resumed)}."
    return CommandResult(text if resumed else "No member was paused.", {"members": resumed})


async def _partition(console: Console, arguments: Sequence[str]) -> CommandResult:
    groups = await console.cluster.partition(*(word.split(",") for word in arguments))
    sides = " | ".join(" ".join(group) for group in groups)
    return CommandResult(
        f'Partitioned: {sides}. Clients still reach every member; "heal" reconnects them.',
        {"groups": groups},
    )


async def _heal(console: Console, arguments: Sequence[str]) -> CommandResult:
    _no_argument(arguments)
    await console.cluster.heal()
    return CommandResult("All members are connected.", {})


async def _advance(console: Console, arguments: Sequence[str]) -> CommandResult:
    word = _one_argument(arguments)
    try:
        seconds = parse_seconds(word)
    except ValueError as error:
        raise UsageError(f"Invalid time {word!r}: {error}.") from None
    await console.cluster.advance(seconds)
    return CommandResult(f"{seconds:.15g} seconds have passed for keys with a TTL.", {})


async def _wait(console: Console, arguments: Sequence[str]) -> CommandResult:
    _no_argument(arguments)
    leader = await console.cluster.wait_leader()
    await console.cluster.wait_observers()
    return CommandResult(f"{leader} is the leader.", {"leader": leader})


# --- keys --------------------------------------------------------------------------------------


async def _get(console: Console, arguments: Sequence[str]) -> CommandResult:
    return await console.keys.get(_one_argument(arguments))


async def _set(console: Console, arguments: Sequence[str]) -> CommandResult:
    ttl = None
    if _TTL_FLAG in arguments[-2:-1]:
        *arguments, _, number = arguments
        try:
            ttl = parse_whole(number)
        except ValueError as error:
            raise UsageError(f"Invalid TTL {number!r}: {error}.") from None
    if len(arguments) != 2:
        raise UsageError("Expected a key and a value; quote a value with spaces.")
    return await console.keys.set(arguments[0], arguments[1], ttl)


async def _ls(console: Console, arguments: Sequence[str]) -> CommandResult:
    return await console.keys.ls(_optional_argument(arguments) or "/")


async def _watch(console: Console, arguments: Sequence[str]) -> CommandResult:
    return await console.keys.watch(_optional_argument(arguments))


async def _help(_console: Console, arguments: Sequence[str]) -> CommandResult:
    _no_argument(arguments)
    rows = [
        (f"{name} {command.arguments}".rstrip(), command.summary)
        for name, command in COMMANDS.items()
    ]
    rows.append((QUIT_COMMANDS[0], "stop the cluster (or press Ctrl-C)"))
    width = max(len(usage) for usage, _ in rows)
    text = "\n".join(f"  {usage:<{width}}  {summary}" for usage, summary in rows)
    return CommandResult(text, {"commands": dict(rows)})


COMMANDS: Final[Mapping[str, Command]] = {
    "status": Command("", "show the members and their roles", _status),
    "get": Command("KEY", "print the value of a key", _get),
    "set": Command("KEY VALUE [--ttl SECONDS]", "write a key", _set),
    "ls": Command("[KEY]", "list keys recursively (default: /)", _ls),
    "watch": Command("[KEY]", "watch recursively; without KEY, stop watching", _watch),
    "stop": Command("MEMBER", "stop a member gracefully", _stop),
    "kill": Command("[MEMBER]", "simulate kill -9 (default: the leader)", _kill),
    "start": Command("MEMBER", "restart a stopped or killed member", _start),
    "pause": Command("[MEMBER]", "simulate SIGSTOP (default: the leader)", _pause),
    "resume": Command("[MEMBER]", "resume a paused member (default: all)", _resume),
    "partition": Command(
        "[GROUP ...]", "split, e.g. m1 m2,m3 (default: isolate leader)", _partition
    ),
    "heal": Command("", "remove the partition", _heal),
    "wait": Command("", "wait for a leader and up-to-date observers", _wait),
    "advance": Command("SECONDS", "advance the clock for keys with a TTL", _advance),
    "help": Command("", "show this list", _help),
}


def _no_argument(arguments: Sequence[str]) -> None:
    if arguments:
        raise UsageError(f"Unexpected argument {arguments[0]!r}.")


def _one_argument(arguments: Sequence[str]) -> str:
    if not arguments:
        raise UsageError("Missing argument.")
    _no_argument(arguments[1:])
    return arguments[0]


def _optional_argument(arguments: Sequence[str]) -> str | None:
    return _one_argument(arguments) if arguments else None
