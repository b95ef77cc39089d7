"""Directories: created, filled, moved, emptied, deleted recursively, or given a TTL.

Each client works in a subtree of its own, and starts a fresh one after some changes or after a
change of unknown outcome. It often reads the whole subtree. The checkers of the whole history
compare those reads and all responses with the model; this workload only checks that subtrees with
a TTL are gone in the end.
"""

import asyncio
import itertools
import random
import time
from typing import Final

from jepsen_like.check.coverage import below
from jepsen_like.check.history import Operation, Outcome
from jepsen_like.check.result import CheckResult
from jepsen_like.workloads.clients import Client
from jepsen_like.workloads.workload import ClientWorkload, Context, clients_of
from kvraft.core.store.request import Op, Request

CLIENTS: Final = 3
CHANGES: Final = 25  # in one subtree
READ_SHARE: Final = 0.2  # how often the subtree is read instead of changed
TTL_SHARE: Final = 0.3  # of the subtrees get a time to live in the end, instead of being deleted
TTL_S: Final = 1
POLL_S: Final = 0.2

type State = dict[bytes, bytes | None]
"""All paths below a subtree's root; None for a directory."""


class Subtree:
    """One client's subtree: its expected state, and the generator of its changes."""

    def __init__(self, root: bytes, rng: random.Random) -> None:
        self.root = root
        self.state: State | None = None
        """None until the subtree has been created."""
        self.doubtful = False
        """Its last change has an unknown outcome."""
        self.over = False
        self.expiring = False
        """It has been given a TTL."""
        self.gets_ttl = rng.random() < TTL_SHARE
        self.changes = 0
        self._names = 0
        self._rng = rng
        self._moving: bytes | None = None

    def next(self, client: Client) -> Request:
        self.changes += 1
        if self.state is None:
            return Request(Op.CREATE, self.root, directory=True)
        if self.changes > CHANGES and self.gets_ttl:
            return Request(Op.UPDATE, self.root, directory=True, ttl_seconds=TTL_S)
        if self.changes > CHANGES:
            return Request(Op.DELETE, self.root, directory=True, recursive=True)
        if self._moving is not None:
            old, self._moving = self._moving, None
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
            self._moving = rng.choice(files)
            return Request(Op.CREATE, self._new(where), client.value())
        if kind < 0.85 and files:
            return Request(Op.UPDATE, rng.choice(files), client.value())
        return Request(Op.SET, self._new(where), client.value())

    def _new(self, where: bytes) -> bytes:
        self._names += 1
        return b"%b/n%03d" % (where, self._names)

    def record(self, operation: Operation) -> None:
        """Update the state, from which the next change is drawn."""
        request, path, state = operation.request, operation.node_path, self.state or {}
        assert request is not None
        if operation.outcome is Outcome.UNKNOWN:
            self.over = self.doubtful = True
        elif operation.outcome is not Outcome.OK:
            self._moving = None
        elif path == self.root:
            self.state = state
            self.expiring = request.op == Op.UPDATE
            self.over = request.op == Op.DELETE
        elif request.op == Op.DELETE:
            self.state = {key: value for key, value in state.items() if not below(path, key)}
        else:
            self.state = state | {path: None if request.directory else request.value}


class Tree(ClientWorkload):
    def __init__(self, context: Context) -> None:
        super().__init__(context, clients_of(context, CLIENTS), self._act)
        self._subtrees: dict[int, Subtree] = {}
        self._numbers = itertools.count()
        self._ended: list[Subtree] = []
        self._problems: list[str] = []
        self._reads = 0
        self._changes = 0

    async def finish(self) -> None:
        """Read all subtrees, once those with a time to live are gone."""
        subtrees = [*self._ended, *self._subtrees.values()]
        expiring = {subtree.root for subtree in subtrees if subtree.expiring}
        deadline_s = time.monotonic() + TTL_S + self._context.late_s
        while True:
            tree = await self._clients[0].final_tree(self._context.root)
            if not expiring & tree.keys():
                break
            if time.monotonic() > deadline_s:
                self._problems.append(
                    f"still present after their TTL: {sorted(expiring & tree.keys())}"
                )
                break
            await asyncio.sleep(POLL_S)
        self._reads += len(subtrees)

    def check(self) -> CheckResult:
        doubtful = sum(subtree.doubtful for subtree in self._ended)
        text = (
            f"{len(self._ended) + len(self._subtrees)} subtrees ({doubtful} with a last change of "
            f"unknown outcome), {self._changes} changes, compared {self._reads} times"
        )
        return CheckResult.from_problems(self._problems, text, self._reads)

    async def _act(self, client: Client) -> None:
        subtree = self._subtrees.get(client.number)
        if subtree is None or subtree.over:
            if subtree is not None:
                self._ended.append(subtree)
            root = b"%b/s%06d" % (self._context.root, next(self._numbers))
            subtree = Subtree(root, self._context.rng)
            self._subtrees[client.number] = subtree
        if subtree.state is not None and (
            subtree.expiring or self._context.rng.random() < READ_SHARE
        ):
            await self._read(client, subtree)
            return
        operation = await client.write(subtree.next(client))
        self._changes += operation.outcome is Outcome.OK
        subtree.record(operation)

    async def _read(self, client: Client, subtree: Subtree) -> None:
        read = await client.read_directory(subtree.root, recursive=True)
        self._reads += read.outcome in (Outcome.OK, Outcome.REFUSED)
        if read.outcome is Outcome.REFUSED:  # it has expired
            subtree.over = True
