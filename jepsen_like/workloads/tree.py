"""Directories: made, filled, moved, emptied, deleted with all below them, or given a time to live.

Each client works in a subtree of its own, a fresh one after some changes, and knows at any time
what has to be there. A change of unknown outcome is the last one in its subtree: in the end either
the state before it or the state after it is there, whenever it may have been carried out.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from typing import Final

from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.result import CheckResult
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import ClientWorkload, Context, clients_of
from kvraft.core.store.request import Op, Request

CLIENTS: Final = 3
CHANGES: Final = 25  # in one subtree
LOOK: Final = 0.2  # how often the subtree is compared instead of changed
TTL_SHARE: Final = 0.3  # of the subtrees get a time to live in the end, instead of being deleted
TTL_S: Final = 1
POLL_S: Final = 0.2

State = dict[bytes, bytes | None]
"""All paths below a subtree's root; None for a directory."""


class Subtree:
    """A subtree: what is there, what else may be there, and which change comes next."""

    def __init__(self, root: bytes, rng: random.Random) -> None:
        self.root = root
        self.state: State | None = None
        """None while there is no subtree, and after it was deleted."""
        self.instead: State | None = None
        """If `doubtful`, what may be there as well."""
        self.doubtful = False
        self.over = False
        self.expiring = False
        """Its time to live has begun: all of it is there, or nothing."""
        self.gets_ttl = rng.random() < TTL_SHARE
        self.changes = 0
        self._names = 0
        self._rng = rng
        self._moving: tuple[bytes, bytes] | None = None

    def next(self, client: Client) -> Request:
        self.changes += 1
        if self.state is None:
            return Request(Op.CREATE, self.root, directory=True)
        if self.changes > CHANGES and self.gets_ttl:
            ttl_s = TTL_S
            return Request(Op.UPDATE, self.root, directory=True, ttl_seconds=ttl_s)
        if self.changes > CHANGES:
            return Request(Op.DELETE, self.root, directory=True, recursive=True)
        if self._moving is not None:
            old, _ = self._moving
            self._moving = None
            return Request(Op.DELETE, old)
        return self._drawn(self.state, client)

    def _drawn(self, state: State, client: Client) -> Request:
        rng = self._rng
        directories = [self.root, *(path for path, value in state.items() if value is None)]
        files = [path for path, value in state.items() if value is not None]
        where = rng.choice(directories)
        kind = rng.random()
        if kind < 0.25:
            return Request(Op.CREATE, self._new(where), directory=True)
        if kind < 0.45:
            return Request(Op.CREATE_IN_ORDER, where, client.value())
        if kind < 0.55 and where != self.root:
            return Request(Op.DELETE, where, directory=True, recursive=True)
        if kind < 0.65 and where != self.root:
            return Request(Op.DELETE, where, directory=True)  # refused unless it is empty
        if kind < 0.75 and files:
            old = rng.choice(files)
            self._moving = old, self._new(where)
            return Request(Op.CREATE, self._moving[1], client.value())
        if kind < 0.85 and files:
            return Request(Op.UPDATE, rng.choice(files), client.value())
        return Request(Op.SET, self._new(where), client.value())

    def _new(self, where: bytes) -> bytes:
        self._names += 1
        return b"%b/n%03d" % (where, self._names)

    def settle(self, operation: Operation) -> str:
        """Take the outcome of a change into the state; what is wrong with it, or nothing."""
        request = operation.request
        assert request is not None
        if operation.outcome is Outcome.FAILED:
            self._moving = None
            return ""
        path = operation.node_path if operation.outcome is Outcome.OK else request.path
        after, refusal = state_after(self.state, self.root, request, path)
        begins_to_expire = request.op == Op.UPDATE and request.path == self.root
        if operation.outcome is Outcome.UNKNOWN:
            self.over = True
            if not refusal:
                self.instead, self.doubtful = None if begins_to_expire else after, True
            return ""
        if operation.error != refusal:
            return f"should be {refusal or 'done'}: {operation.describe()}"
        self.state = after
        self.expiring = begins_to_expire
        self.over = after is None
        return ""

    def compare(self, found: State | None) -> str:
        """What is wrong with what is there now, or nothing."""
        if found == self.state or (self.doubtful and _alike(found, self.instead)):
            return ""
        if found is None and self.expiring:
            self.over = True
            return ""
        known = self.state or {}
        present = found or {}
        differ = [path for path in known.keys() | present.keys() if _differ(path, known, present)]
        return f"{self.root!r} is not as it was left: {sorted(differ)[:5]} differ"


def _differ(path: bytes, one: State, other: State) -> bool:
    return (path in one) != (path in other) or one.get(path) != other.get(path)


def _alike(found: State | None, possible: State | None) -> bool:
    """Equal, but for the names of in-order keys, which no client was told."""
    if found is None or possible is None:
        return found is possible
    return sorted(map(_unnamed, found.items())) == sorted(map(_unnamed, possible.items()))


def _unnamed(item: tuple[bytes, bytes | None]) -> tuple[bytes, bytes]:
    path, value = item
    where, _, name = path.rpartition(b"/")
    return (where if name.isdigit() or name == UNNAMED else path), value or b""


UNNAMED: Final = b"?"


def state_after(
    state: State | None, root: bytes, request: Request, path: bytes
) -> tuple[State | None, str]:
    """State after a change, and why it is refused, if it is. `path` is the key of the answer."""
    if request.op == Op.CREATE and request.path == root:
        return {}, ""
    if state is None:
        return None, "KEY_NOT_FOUND"
    if request.op == Op.CREATE_IN_ORDER:
        name = b"%b/%b" % (path, UNNAMED) if path == request.path else path
        return state | {name: request.value}, ""
    if request.op == Op.DELETE:
        prefix = path + b"/"
        below = [one for one in state if one.startswith(prefix)]
        if below and not request.recursive:
            return state, "DIRECTORY_NOT_EMPTY"
        if path == root:
            return None, ""
        gone = {path, *below}
        return {one: value for one, value in state.items() if one not in gone}, ""
    if path == root:
        return state, ""
    return state | {path: None if request.directory else request.value}, ""


class Tree(ClientWorkload):
    name = "tree"

    def __init__(self, context: Context) -> None:
        super().__init__(context, clients_of(context, CLIENTS), self._act)
        self._subtrees: dict[int, Subtree] = {}
        self._numbers = itertools.count()
        self._ended: list[Subtree] = []
        self._problems: list[str] = []
        self._looks = 0
        self._changes = 0

    async def finish(self) -> None:
        """Compare all subtrees, once those with a time to live are gone."""
        subtrees = [*self._ended, *self._subtrees.values()]
        expiring = {subtree.root for subtree in subtrees if subtree.expiring}
        deadline_s = time.monotonic() + TTL_S + self._context.late_s
        while True:
            tree = await self._clients[0].last_look(self._context.root)
            if not expiring & tree.keys():
                break
            if time.monotonic() > deadline_s:
                self._problems.append(f"there after their time: {sorted(expiring & tree.keys())}")
                break
            await asyncio.sleep(POLL_S)
        everything = {path: value for path, (value, _) in tree.items()}
        self._problems += orphans(everything, self._context.root)
        below: dict[bytes, State] = {}
        depth = self._context.root.count(b"/") + 1
        for path, value in everything.items():
            parts = path.split(b"/")
            content = below.setdefault(b"/".join(parts[: depth + 1]), {})
            if len(parts) > depth + 1:
                content[path] = value
        for subtree in subtrees:
            self._problems += filter(None, [subtree.compare(below.get(subtree.root))])
        self._looks += len(subtrees)

    def check(self) -> CheckResult:
        doubtful = sum(subtree.doubtful for subtree in self._ended)
        text = (
            f"{len(self._ended) + len(self._subtrees)} subtrees ({doubtful} with a last change of "
            f"unknown outcome), {self._changes} changes, compared {self._looks} times"
        )
        return CheckResult.from_problems(self._problems, text, self._looks)

    async def _act(self, client: Client) -> None:
        subtree = self._subtrees.get(client.number)
        if subtree is None or subtree.over:
            if subtree is not None:
                self._ended.append(subtree)
            root = b"%b/s%06d" % (self._context.root, next(self._numbers))
            subtree = Subtree(root, self._context.rng)
            self._subtrees[client.number] = subtree
        if subtree.state is not None and (subtree.expiring or self._context.rng.random() < LOOK):
            await self._compare(client, subtree)
            return
        operation = await client.write(subtree.next(client))
        self._changes += operation.outcome is Outcome.OK
        problem = subtree.settle(operation)
        if problem:
            self._problems.append(problem)
            subtree.over = True

    async def _compare(self, client: Client, subtree: Subtree) -> None:
        look = await client.look_into(subtree.root, recursive=True)
        if look.outcome is Outcome.OK and look.tree is not None:
            found: State | None = {path: value for path, (value, _) in look.tree.items()}
        elif look.outcome is Outcome.REFUSED:
            found = None
        else:
            return
        self._looks += 1
        problem = subtree.compare(found)
        if problem:
            self._problems.append(problem)
            subtree.over = True


def orphans(everything: State, root: bytes) -> list[str]:
    """Paths whose parent is missing, or is no directory."""
    return [
        f"{path!r} has no directory above it"
        for path in everything
        if (parent := path.rpartition(b"/")[0]) != root and everything.get(parent, b"") is not None
    ]
