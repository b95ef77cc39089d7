"""Transactions, ranges, leases, compaction and watches of the v3 API, over gRPC.

`check.v3_checkers` judges the history. In addition, once all faults have ended, every server
accepts a write, abandoned leases expire, and the members have the same hash.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

from jepsen_like.check import v3_checkers
from jepsen_like.check.result import CheckResult, Verdict, worst
from jepsen_like.check.v3_history import ALL_KEYS, Method, V3History, Watch
from jepsen_like.cluster.connection import NotSentError
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.workloads.clients import FINAL_TIMEOUT_S, LAST_LIMIT_S
from jepsen_like.workloads.v3_client import V3Client
from jepsen_like.workloads.workload import Context, work
from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.server.v3.messages import HashKvRequest, HashKvResponse

KEYS: Final = [b"k%d" % number for number in range(8)]  # few, so that transactions conflict
LEASED_KEYS: Final = [b"l%d" % number for number in range(8)]
LEASE_CLIENTS: Final = 2
WATCHERS: Final = 3
TTL_S: Final = 2  # the shortest that servers grant
TIMEOUT_S: Final = 1.0
STREAM_S: Final = (0.2, 2.0)  # until a watcher moves, which also ends a stream that is stuck
PROGRESS_INTERVAL_S: Final = 0.2
HISTORY_REVISIONS: Final = 60  # how far back ranges, watches and compactions reach
EXPIRY_LIMIT_S: Final = 10.0 * TTL_S
RETRY_S: Final = 0.1
MIN_REVISIONS: Final = 20  # fewer prove nothing
HISTORY: Final = "v3-history.txt"
"""The file in a stage's directory that receives a history that did not pass."""
METHODS: Final[dict[Method, tuple[str, type[Any]]]] = {
    "Range": ("KV", mvcc.RangeResponse),
    "Put": ("KV", mvcc.PutResponse),
    "DeleteRange": ("KV", mvcc.DeleteRangeResponse),
    "Txn": ("KV", mvcc.TxnResponse),
    "Compact": ("KV", mvcc.EmptyResponse),
    "LeaseGrant": ("Lease", mvcc.LeaseResponse),
    "LeaseKeepAlive": ("Lease", mvcc.LeaseResponse),
    "LeaseRevoke": ("Lease", mvcc.EmptyResponse),
}
REJECTIONS: Final = (Code.NOT_FOUND, Code.OUT_OF_RANGE)
"""After any other error, the outcome is unknown."""

type Defect = Callable[[V3History], V3History]
"""Returns a history without the parts that one known defect of a server can affect."""


class V3Workload:
    def __init__(self, context: Context) -> None:
        self.history = V3History()
        self.known_defects: Mapping[str, Defect] = {}
        """Tolerated in the server under test; `check` lists those that occurred in `defects`."""
        self.defects: list[str] = []
        self._context, self._rng = context, context.rng
        self._numbers = count(1)
        self._newest = 1  # of all revisions in responses and events
        self._compacted = 0
        self._received = [1] * WATCHERS  # each watcher has all events up to this revision

    async def run(self, stopped: asyncio.Event) -> None:
        kinds = [self._use_keys] * self._context.clients + [self._use_lease] * LEASE_CLIENTS
        clients = [self._client() for _ in range(len(kinds) + WATCHERS)]

        async def follow(number: int) -> None:
            while not stopped.is_set():
                await self._watch(clients[len(kinds) + number], number, self._draw_watch())

        try:
            async with asyncio.TaskGroup() as group:
                for number in range(WATCHERS):
                    group.create_task(follow(number))
                await work(self._context, list(map(partial, kinds, clients, strict=False)), stopped)
        finally:
            for client in clients:
                await client.change_server()

    def _client(self) -> V3Client:
        return V3Client(f"c{next(self._numbers)}", self._context.cluster, self._rng)

    async def _call(
        self, client: V3Client, method: Method, request: Any, timeout_s: float = TIMEOUT_S
    ) -> Any:
        """Send and record one request; None unless it succeeds."""
        service, kind = METHODS[method]
        call = self.history.invoke(client.describe(), method, request, time.monotonic_ns())
        try:
            response = await client.call(f"{service}/{method}", request, kind, timeout_s)
        except NotSentError as error:
            call.reject(time.monotonic_ns(), str(error))
        except RpcError as error:
            if error.code in REJECTIONS:
                call.reject(time.monotonic_ns(), error.message)
            await client.change_server()
        else:
            call.complete(time.monotonic_ns(), response)
            if service == "KV":
                self._newest = max(self._newest, response.header.revision)
        return call.response

    # --- keys and leases ------------------------------------------------------------------

    def _put(self, key: bytes, lease: int = 0) -> mvcc.PutRequest:
        return mvcc.PutRequest(key, b"v%d" % next(self._numbers), lease, self._chance(0.3))

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _interval(self) -> tuple[bytes, bytes]:
        first, end = sorted(self._rng.sample(KEYS + LEASED_KEYS, 2))
        return first, self._rng.choice((end, b""))

    def _past(self) -> int:
        """A recent revision; often the oldest that compaction has left, or the one before."""
        recent = self._newest - self._rng.randrange(HISTORY_REVISIONS)
        return max(1, self._rng.choice((recent, recent, self._compacted, self._compacted - 1)))

    async def _use_keys(self, client: V3Client) -> None:
        draw = self._rng.random()
        if draw < 0.45:
            await self._transact(client)
        elif draw < 0.6:
            await self._call(client, "Put", self._put(self._rng.choice(KEYS)))
        elif draw < 0.65:
            request = mvcc.DeleteRangeRequest(*self._interval(), prev_kv=self._chance(0.5))
            await self._call(client, "DeleteRange", request)
        elif draw < 0.98:
            limit, revision = self._rng.randrange(4), self._past() if self._chance(0.3) else 0
            read = mvcc.RangeRequest(*self._interval(), limit, revision)
            await self._call(client, "Range", read._replace(serializable=self._chance(0.3)))
        else:  # only what all watchers have, since the checkers need every revision
            revision = max(1, min(self._received) - self._rng.randrange(HISTORY_REVISIONS))
            if await self._call(client, "Compact", mvcc.CompactionRequest(revision)):
                self._compacted = max(self._compacted, revision)

    async def _transact(self, client: V3Client) -> None:
        """Read several keys, and change them unless another client has changed one meanwhile."""
        read = mvcc.RangeRequest(b"k", b"l", serializable=self._chance(0.3))
        if (found := await self._call(client, "Range", read)) is None:
            return
        revisions = {one.key: one.mod_revision for one in found.kvs}
        *keys, last = chosen = self._rng.sample(KEYS, self._rng.randint(2, 3))
        compares = [
            mvcc.Compare(mvcc.EQUAL, mvcc.MOD, key, mod_revision=revisions.get(key, 0))
            for key in chosen
        ]
        nested = mvcc.TxnRequest(
            [mvcc.Compare(mvcc.GREATER, mvcc.VERSION, keys[0], version=2)],
            [mvcc.RequestOp(request_delete_range=mvcc.DeleteRangeRequest(last))],
            [mvcc.RequestOp(request_put=self._put(last))],
        )
        reads = [mvcc.RequestOp(mvcc.RangeRequest(*self._interval()))]
        writes = [mvcc.RequestOp(request_put=self._put(key)) for key in keys]
        success = [*writes, mvcc.RequestOp(request_txn=nested), *reads]
        await self._call(client, "Txn", mvcc.TxnRequest(compares, success, reads))

    async def _use_lease(self, client: V3Client) -> None:
        """Attach keys to a new lease, renew it, perhaps too late, and revoke or abandon it."""
        lease = mvcc.LeaseRef(next(self._numbers))
        if not await self._call(client, "LeaseGrant", mvcc.LeaseGrantRequest(TTL_S, lease.id)):
            return
        for key in self._rng.sample(LEASED_KEYS, 2):
            await self._call(client, "Put", self._put(key, lease.id))
        for _ in range(self._rng.randrange(4)):
            await asyncio.sleep(1.5 * TTL_S * self._rng.random() ** 3)
            await self._call(client, "LeaseKeepAlive", lease)
        if self._chance(0.3):
            await self._call(client, "LeaseRevoke", lease)

    # --- watches --------------------------------------------------------------------------

    def _draw_watch(self) -> mvcc.WatchCreateRequest:
        return mvcc.WatchCreateRequest(
            *self._interval(),
            start_revision=self._past() if self._chance(0.8) else 0,
            filters=self._rng.choice(([], [], [mvcc.PUT], [mvcc.DELETE])),
            prev_kv=self._chance(0.5),
        )

    async def _watch(self, client: V3Client, number: int, *more: mvcc.WatchCreateRequest) -> None:
        """Resume a watcher of all keys at another server, with further watches on its stream."""
        resumed = mvcc.WatchCreateRequest(*ALL_KEYS, self._received[number] + 1)
        requests = [resumed, *more]
        watches: dict[int, Watch] = {}

        async def send(stream: Any) -> None:
            for request in requests:
                await stream.write(mvcc.WatchRequest(request))
            while True:
                if len(watches) == len(requests):  # or it is unclear which watches it covers
                    await stream.write(mvcc.WatchRequest(progress_request=mvcc.EmptyRequest()))
                    await asyncio.sleep(PROGRESS_INTERVAL_S)
                await asyncio.sleep(0.005)

        def record(response: mvcc.WatchResponse) -> None:
            if response.created:
                request = requests[len(watches)]
                watches[response.watch_id] = self.history.watch(client.describe(), request)
            for watch_id, watch in watches.items():
                if response.watch_id in (watch_id, -1) and not _is_canceled(watch):
                    watch.responses.append((time.monotonic_ns(), response))
            if response.events and (last := response.events[-1].kv):
                self._newest = max(self._newest, last.mod_revision)
                if watches[response.watch_id].request is resumed:
                    self._received[number] = last.mod_revision

        with suppress(NotSentError):
            seconds = self._rng.uniform(*STREAM_S)
            await client.stream("Watch/Watch", send, mvcc.WatchResponse, record, seconds)
        await client.change_server()

    # --- the end --------------------------------------------------------------------------

    async def finish(self) -> None:
        client, cluster = self._client(), self._context.cluster
        try:
            for server in cluster.servers():
                await self._retry(client, server, "Put", partial(self._put, KEYS[0]))
            deadline = Deadline(max(EXPIRY_LIMIT_S, self._context.late_s), RETRY_S)
            everything = mvcc.RangeRequest(*ALL_KEYS)
            for server in cluster.servers():
                read = partial(self._retry, client, server, "Range", lambda: everything)
                while leased := [one for one in (await read()).kvs if one.lease]:
                    await deadline.wait(f"abandoned v3 leases did not expire: {leased}")
            await self._compare_hashes(client)
            deadline = Deadline(LAST_LIMIT_S, 0.0)
            while self._received[0] < self._newest:
                await deadline.wait(f"a v3 watch did not receive revision {self._received[0] + 1}")
                await self._watch(client, 0)
        finally:
            await client.change_server()

    async def _retry(
        self, client: V3Client, server: int, method: Method, make: Callable[[], Any]
    ) -> Any:
        deadline = Deadline(LAST_LIMIT_S, RETRY_S)
        while True:
            await client.change_server(server)
            if response := await self._call(client, method, make(), FINAL_TIMEOUT_S):
                return response
            await deadline.wait(f"m{server + 1} serves no v3 {method} after all faults ended")

    async def _compare_hashes(self, client: V3Client) -> None:
        """Retry, since a compaction with an unknown outcome may be applied between two calls."""
        method, request = "Maintenance/HashKV", HashKvRequest(self._newest)
        members, deadline = self._context.cluster.numbers(), Deadline(FINAL_TIMEOUT_S, RETRY_S)
        while True:
            hashes = []
            with suppress(NotSentError, RpcError):
                for member in members:
                    await client.change_server(member)
                    response = await client.call(method, request, HashKvResponse, FINAL_TIMEOUT_S)
                    hashes.append(response._replace(header=None))
            if len(hashes) == len(members) and len(set(hashes)) == 1:
                return
            await deadline.wait(f"the members' v3 hashes differ or are missing: {hashes}")

    def check(self) -> CheckResult:
        result = self._check_without(*self.known_defects)
        if result.verdict is not Verdict.PASSED:
            records = (*self.history.calls, *self.history.watches)
            (self._context.cluster.directory / HISTORY).write_text("\n".join(map(repr, records)))
            return result
        for name in self.known_defects:
            if self._check_without(*self.known_defects.keys() - {name}).verdict is Verdict.FAILED:
                self.defects.append(name)
        if self._newest < MIN_REVISIONS:
            return CheckResult(Verdict.UNKNOWN, f"only {self._newest} revisions")
        return result

    def _check_without(self, *defects: str) -> CheckResult:
        history = self.history
        for name in defects:
            history = self.known_defects[name](history)
        results = v3_checkers.check(history)
        verdict = worst(one.verdict for one in results)
        texts = [f"{one.checker}: {one.text}" for one in results if one.verdict is verdict]
        return CheckResult(verdict, "; ".join(texts))


def _is_canceled(watch: Watch) -> bool:
    return bool(watch.responses) and watch.responses[-1][1].canceled
