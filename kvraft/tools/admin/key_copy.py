"""Writes some keys of a backup to a running cluster, for `kvraft restore-keys`.

It uses the v2 API and the JSON gateway of v3, so the cluster's auth and quotas apply. Each write is
idempotent: it may be repeated at another endpoint, and so may the whole command.
"""

from __future__ import annotations

import asyncio
import json
import math
import re
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar
from urllib.parse import quote

from kvraft.client.codec import FORM, JSON, KEYS
from kvraft.client.http import AttemptFailed, Http
from kvraft.client.requests import Request
from kvraft.core.mvcc import errors as v3_errors
from kvraft.core.mvcc.index import PAGE_KEYS, prefix_end
from kvraft.core.store.errors import StoreError
from kvraft.core.store.node import File, Node
from kvraft.core.store.path import clean
from kvraft.errors import KvraftError
from kvraft.lib.http.message import basic_auth
from kvraft.lib.quoting import one_line
from kvraft.tools.admin.changes import printable, walk

if TYPE_CHECKING:
    import ssl

    from kvraft.core.mvcc.messages import KeyValue
    from kvraft.core.store.store import Store

CONCURRENCY: Final = 32  # requests in flight: they share syncs, and leave room for other clients
TIMEOUT_S: Final = 15  # for one request: longer than a member waits for a leader
_NOT_A_FILE, _NOT_A_DIRECTORY, _KEY_EXISTS = 102, 104, 105  # error codes of v2
# Escaping more than these bytes could triple the size of a value, beyond the limit of a form.
_FORM_SYNTAX: Final = re.compile(rb"[%&+;]")

T = TypeVar("T")


class WriteFailed(KvraftError):
    """The cluster is unreachable or has rejected a request; earlier writes stay."""


class Outcome(StrEnum):
    """What became of a key; the values complete the phrase "v2 keys ..."."""

    RESTORED = "restored"
    EXISTS = "left alone because they exist"
    BLOCKED = "not restored because a key has replaced a directory, or the reverse"
    EXPIRED = "skipped because their TTL or lease has ended (see --ttl)"


class Target(NamedTuple):
    """The cluster, and how to write to it."""

    endpoints: list[str]
    user: str  # name:password, or empty
    context: ssl.SSLContext | None
    overwrite: bool
    drop_ttl: bool


def copy_keys(
    store: Store, prefix: bytes, api: str | None, target: Target
) -> dict[str, Counter[Outcome]]:
    """Write the v2 keys at or below `prefix`, and the v3 keys that begin with it.

    `api` selects one of the two. Returns the outcomes of each API that has such keys, without v2's
    directories. Raises WriteFailed.
    """
    nodes = [] if api == "v3" else _v2_nodes(store, clean(prefix))
    records: list[KeyValue] = []
    if api != "v2" and store.v3 is not None:
        keyspace = store.v3.keyspace
        for page, low, high in keyspace.index.spans(prefix, prefix_end(prefix), PAGE_KEYS):
            records += page.records(low, high, keyspace.revision)
    return asyncio.run(_write_all(nodes, records, target))


def _v2_nodes(store: Store, path: bytes) -> list[tuple[bytes, Node]]:
    try:
        return [found for found in walk(path, store.get(path)) if found[0] != b"/"]
    except StoreError:
        return []


async def _write_all(
    nodes: list[tuple[bytes, Node]], records: list[KeyValue], target: Target
) -> dict[str, Counter[Outcome]]:
    writer, outcomes = _Writer(target), {}
    try:
        if nodes:
            for directory in (found for found in nodes if type(found[1]) is not File):
                await writer.write_v2(directory)  # in order, or a child would create it without TTL
            files = (found for found in nodes if type(found[1]) is File)
            outcomes["v2"] = await _count(writer.write_v2, files)
        if records:
            await writer.log_in_to_v3()
            outcomes["v3"] = await _count(writer.write_v3, iter(records))
    finally:
        await writer.http.close()
    return outcomes


async def _count(write: Callable[[T], Awaitable[Outcome]], keys: Iterator[T]) -> Counter[Outcome]:
    """Write keys concurrently, and count the outcomes."""
    counts: Counter[Outcome] = Counter()

    async def work() -> None:
        for key in keys:
            outcome = await write(key)
            counts[outcome] += 1

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(CONCURRENCY):
                group.create_task(work())
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None
    return counts


class _Writer:
    """The connections to the cluster, and the requests of both APIs."""

    def __init__(self, target: Target) -> None:
        self.http = Http(
            authorization="",
            tls=target.context,
            connect_timeout_s=TIMEOUT_S,
            dial=None,
            trusted=lambda _: False,
        )
        self._target = target
        self._endpoints = target.endpoints  # the one that has responded last comes first
        self._authorization = basic_auth(target.user) if target.user else ""
        self._expired_directories: set[bytes] = set()

    async def write_v2(self, found: tuple[bytes, Node]) -> Outcome:
        """Write a key or a directory; a directory must precede its children."""
        path, node = found
        form = b"dir=true"
        if type(node) is File:
            form = b"value=" + _FORM_SYNTAX.sub(lambda byte: b"%%%02X" % ord(byte[0]), node.value)
        if type(node) is not File or not self._target.overwrite:
            form += b"&prevExist=false"
        ttl_s = None
        if node.expiration_ns and not self._target.drop_ttl:
            ttl_s = math.ceil(node.expiration_ns / 1e9 - time.time())
            form += b"&ttl=%d" % ttl_s
        is_expired = ttl_s is not None and ttl_s <= 0
        if is_expired or path.rpartition(b"/")[0] in self._expired_directories:
            self._expired_directories.add(path)
            return Outcome.EXPIRED
        response = await self._send(Request("PUT", KEYS + quote(path), form, FORM))
        if response.get("errorCode") == _KEY_EXISTS:
            return Outcome.EXISTS
        if response.get("errorCode") in (_NOT_A_FILE, _NOT_A_DIRECTORY):
            return Outcome.BLOCKED
        _require("node", response, f"write {printable(path)}")
        return Outcome.RESTORED

    async def log_in_to_v3(self) -> None:
        """Replace the credentials by a token, unless v3 has no auth."""
        self._authorization = ""
        name, _, password = self._target.user.partition(":")
        if name:
            response = await self._post("auth/authenticate", {"name": name, "password": password})
            if response.get("message") != v3_errors.AUTH_NOT_ENABLED[1]:
                self._authorization = str(_require("token", response, f"log in as {name}"))

    async def write_v3(self, record: KeyValue) -> Outcome:
        """Write a key, with the lease that it had."""
        key, value = b64encode(record.key).decode(), b64encode(record.value).decode()
        put = {"key": key, "value": value, "lease": 0 if self._target.drop_ttl else record.lease}
        is_absent = {"key": key, "target": "CREATE", "create_revision": 0}
        compare = [] if self._target.overwrite else [is_absent]
        txn = {"compare": compare, "success": [{"request_put": put}]}
        response = await self._post("kv/txn", txn)
        if response.get("message") == v3_errors.LEASE_NOT_FOUND[1]:
            return Outcome.EXPIRED
        _require("header", response, f"write {printable(record.key)}")
        return Outcome.RESTORED if response.get("succeeded") else Outcome.EXISTS

    async def _post(self, method: str, body: Mapping[str, object]) -> dict[str, object]:
        return await self._send(Request("POST", f"/v3/{method}", json.dumps(body).encode(), JSON))

    async def _send(self, request: Request) -> dict[str, object]:
        """Return the document of the first endpoint that responds. Raises WriteFailed."""
        if self._authorization:
            request = request._replace(headers=(("Authorization", self._authorization),))
        reasons = []
        for endpoint in self._endpoints:
            try:
                response = await self.http.send(endpoint, request, TIMEOUT_S)
            except AttemptFailed as error:
                reasons.append(f"{endpoint}: {error}")
                continue
            if reasons:
                self._endpoints = sorted(self._endpoints, key=endpoint.__ne__)
            try:
                return dict(json.loads(response.body))
            except (ValueError, TypeError):
                return {"message": f"{response.status} {response.body[:200].decode('latin-1')}"}
        raise WriteFailed("; ".join(reasons))


def _require(field: str, response: dict[str, object], action: str) -> object:
    """Return a field that every successful response has. Raises WriteFailed."""
    if field not in response:
        reason = one_line(str(response.get("message")).strip())
        raise WriteFailed(f"cannot {action}: {reason}; it is safe to run this command again")
    return response[field]
