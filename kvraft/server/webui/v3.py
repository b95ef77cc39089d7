"""Reads for the web UI that would take a v3 client many calls, or a transfer of all keys.

They are methods of the JSON gateway, so they have its tokens, limits and errors. In their rows,
64-bit integers are strings, and each byte of a key or value is one character (Latin-1).
"""

import json
import re
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.index import MOD_REVISION, PAGE_KEYS, prefix_end
from kvraft.core.mvcc.messages import READ, EmptyRequest, KeyValue
from kvraft.core.mvcc.slices import BATCH, Meter, Steps
from kvraft.core.replica.renewals import MAX_REQUEST_LEASES, LeaseReply
from kvraft.core.store.text_search import TextSearch
from kvraft.core.store.view import PREVIEW_BYTES
from kvraft.lib.system import loops
from kvraft.server.v3.call import Call, Method, untyped
from kvraft.server.v3.member_backend import MemberBackend
from kvraft.server.webui.routes import MAX_NAMES, MAX_TEXT_BYTES
lazy from kvraft.core.mvcc.keyspace import KeySpace

# A listing ends once it exceeds this size, which leaves room for MAX_NAMES rows of 160 bytes.
MAX_LISTING_BYTES: Final = 32 << 20
# This limits the locks in a response. More would be too many to read.
MAX_LOCKS: Final = 2000
# This limits the clients that are named for each lock; the others are only counted.
CONTENDERS_PER_LOCK: Final = 6
# This limits the leases in one response, so that one request to the leader can fetch their TTLs.
MAX_LEASES: Final = MAX_REQUEST_LEASES
# Up to this many keys are listed for each lease, to show what the lease belongs to.
KEYS_PER_LEASE: Final = 3
# This limits the versions of a key in one response. The page reads each with a request.
MAX_REVISIONS: Final = 20
# About this many bytes are searched or encoded per microsecond.
SCANNED_BYTES_PER_US: Final = 256

_CREATED: Final = attrgetter("create_revision")
_LOCK_PREFIX: Final = b"/locks/"  # of etcd3gw and python-etcd3
# aetcd takes any key, and stores a binary version 1 UUID in it.
_is_binary_uuid: Final = re.compile(rb".{6}[\x10-\x1f].[\x80-\xbf].{7}", re.DOTALL).fullmatch


class NamesRequest(NamedTuple):
    prefix: bytes = b""
    # If `text` is given, the response lists the matching keys at any depth below the prefix.
    # Otherwise it lists one level, with `/` as the separator.
    text: bytes = b""
    in_values: bool = False
    limit: int = 0
    lease: int = 0  # lists the keys of this lease instead
    deleted: bool = False  # lists `[key]` for each deleted key whose name matches `text` instead


class LeasesRequest(NamedTuple):
    # Without `ids`, the response lists up to MAX_LEASES readable leases with their first keys. With
    # `ids`, it has only the TTLs of those leases.
    ids: Sequence[int] = ()
    text: bytes = b""  # if keys of a lease contain this, they are listed instead of its first keys


class RevisionsRequest(NamedTuple):
    key: bytes = b""
    before: int = 0  # 0: from the newest on


class _Listing:
    """The rows of a response, encoded in slices."""

    def __init__(self, limit: int) -> None:
        self.meter = Meter()
        self.rows: list[list[Any]] = []  # not yet encoded
        self._pieces: list[bytes] = []
        self._room, self._room_bytes = limit, MAX_LISTING_BYTES

    def flush(self, keep: int = 0) -> bool:
        """Encode all but the last `keep` rows; False once the listing is full."""
        count = max(0, len(self.rows) - keep)
        if batch := self.rows[: min(count, max(0, self._room))]:
            text = json.dumps(batch, separators=(",", ":"))[1:-1].encode()
            self._pieces.append(b"," + text if self._pieces else text)
            self._room_bytes -= len(text)
        del self.rows[:count]
        self._room -= count
        return self._room >= 0 and self._room_bytes >= 0

    def finish(self, revision: int) -> list[bytes]:
        complete = b"true" if self.flush() else b"false"
        head = b'{"revision":"%d","complete":%b,"names":[' % (revision, complete)
        return [head, *self._pieces, b"]}"]


def _key_row(record: KeyValue, start: int) -> list[Any]:
    """`[name, size, preview, mod revision, lease]`."""
    name, preview = record.key[start:], record.value[:PREVIEW_BYTES]
    numbers = str(record.mod_revision), str(record.lease)
    return [name.decode("latin-1"), len(record.value), preview.decode("latin-1"), *numbers]


def _children(keyspace: KeySpace, request: NamesRequest, listing: _Listing) -> Steps[None]:
    """List the keys without a further `/`, and `[name, number of keys]` for each longer prefix."""
    prefix, revision, rows = request.prefix, keyspace.revision, listing.rows
    start, directory = len(prefix), b""
    for page, low, high in keyspace.index.spans(prefix, prefix_end(prefix), PAGE_KEYS):
        is_inside = directory and low < high and page.keys[high - 1].startswith(directory)
        if is_inside and (count := page.known_count(low, high, revision)) >= 0:
            rows[-1][1] += count
            if listing.meter.spend(5):
                yield
            continue
        for record in page.records(low, high, revision):
            if directory and record.key.startswith(directory):
                rows[-1][1] += 1
            elif end := record.key.find(b"/", start) + 1:
                directory = record.key[:end]
                rows.append([directory[start:].decode("latin-1"), 1])
            else:
                directory = b""
                rows.append(_key_row(record, start))
            if listing.meter.spend(1 + len(record.key) // SCANNED_BYTES_PER_US):
                if not listing.flush(keep=1):  # the last directory is still being counted
                    return
                yield
        # Yield after each page too: if all its keys are deleted, the inner loop never yields.
        yield


def _deleted_matches(keyspace: KeySpace, request: NamesRequest, listing: _Listing) -> Steps[None]:
    """List the deleted keys whose last value has not been compacted."""
    search = TextSearch(request.text)
    for page, low, high in keyspace.index.spans(request.prefix, prefix_end(request.prefix), BATCH):
        stored = page.versions[low:high] if page.live < len(page.keys) else []
        for last in [versions[-1] for versions in stored if isinstance(versions, list)]:
            if last.version or last.mod_revision <= keyspace.compacted:
                continue
            for piece in search.pieces(last.key):
                if listing.meter.spend(1 + len(piece) // SCANNED_BYTES_PER_US):
                    yield
                if search.matches(piece):
                    listing.rows.append([last.key.decode("latin-1")])
                    break
        if not listing.flush():
            return
        if listing.meter.spend(5 + len(stored) // 10):
            yield


def _matches(keyspace: KeySpace, request: NamesRequest, listing: _Listing) -> Steps[None]:
    prefix, revision = request.prefix, keyspace.revision
    search = TextSearch(request.text)
    for page, low, high in keyspace.index.spans(prefix, prefix_end(prefix), PAGE_KEYS):
        for record in page.records(low, high, revision):
            value = record.value if request.in_values else b""
            for piece in chain(search.pieces(record.key), search.pieces(value)):
                if listing.meter.spend(1 + len(piece) // SCANNED_BYTES_PER_US):
                    if not listing.flush():
                        return
                    yield
                if search.matches(piece):
                    listing.rows.append(_key_row(record, len(prefix)))
                    break
        yield


def _records_of_lease(keyspace: KeySpace, lease: int, revision: int) -> Iterator[list[KeyValue]]:
    """Yield the keys of a lease in batches, between which they may change."""
    last = b""
    while (attached := keyspace.lease_keys.get(lease)) and (keys := attached.after(last, BATCH)):
        yield [record for key in keys if (record := keyspace.index.get(key, revision))]
        last = keys[-1]


def _attached(keyspace: KeySpace, call: Call, lease: int, listing: _Listing) -> Steps[None]:
    for records in _records_of_lease(keyspace, lease, keyspace.revision):
        call.backend.store.rights(call.caller).require_lease(READ, lease)
        for record in records:
            listing.rows.append(_key_row(record, 0))
            if listing.meter.spend(5 + len(record.key) // SCANNED_BYTES_PER_US):
                if not listing.flush():
                    return
                yield


class _Place(NamedTuple):
    """The keys of a lock: all with the prefix `NAME/` if it is a queue, or else one key."""

    start: bytes
    is_queue: bool

    @property
    def end(self) -> bytes | None:
        return prefix_end(self.start) if self.is_queue else self.start + b"\0"


def _place_of(record: KeyValue) -> _Place | None:
    """etcd's locks are queues of keys `NAME/LEASE`. One of a Python client is a single key."""
    if not record.lease:
        return None
    if record.key.endswith(b"/%x" % record.lease):
        return _Place(record.key[: record.key.rindex(b"/") + 1], True)
    if record.key.startswith(_LOCK_PREFIX) or _is_binary_uuid(record.value):
        return _Place(record.key, False)
    return None


def _lock_rows(keyspace: KeySpace, call: Call, listing: _Listing) -> Steps[None]:
    """List the first locks by name, of those whose keys the caller may all read."""
    revision, places = keyspace.revision, list[_Place]()
    for lease in list(keyspace.lease_keys):
        for records in _records_of_lease(keyspace, lease, revision):
            for place in filter(None, map(_place_of, records)):
                at = bisect_left(places, place)
                if places[at : at + 1] != [place]:
                    with suppress(RpcError):
                        call.backend.store.rights(call.caller).require_interval(
                            READ, place.start, place.end
                        )
                        places.insert(at, place)
                        del places[MAX_LOCKS + 1 :]
            if listing.meter.spend(5 * len(records)):
                yield
        if listing.meter.spend(3):
            yield
    for place in places:
        row = yield from _lock_row(keyspace, place, revision, listing.meter)
        listing.rows.append(row)
        if not listing.flush():
            return


def _lock_row(keyspace: KeySpace, place: _Place, revision: int, meter: Meter) -> Steps[list[Any]]:
    """Return `[start, is a queue, number of contenders, the first of them, blocking key]`.

    As in `kvraft.server.v3.concurrency`, a contender waits for every older key below `NAME/`. So
    the lock `db` has no holder while the oldest such key belongs to the lock `db/users`.
    """
    count, first, oldest = 0, list[KeyValue](), list[KeyValue]()
    for page, low, high in keyspace.index.spans(place.start, place.end, BATCH):
        records = page.records(low, high, revision)
        own = [record for record in records if _place_of(record) == place]
        count += len(own)
        first = sorted(first + own, key=_CREATED)[:CONTENDERS_PER_LOCK]
        oldest = sorted(oldest + records, key=_CREATED)[:1]
        if meter.spend(30 + 2 * (high - low) + len(place.start) // SCANNED_BYTES_PER_US):
            yield
    rows = [[*_key_row(record, len(place.start)), str(record.create_revision)] for record in first]
    is_blocked = oldest[0].create_revision < first[0].create_revision
    blocker = oldest[0].key.decode("latin-1") if is_blocked else None
    return [place.start.decode("latin-1"), place.is_queue, count, rows, blocker]


def _lease_rows(
    call: Call, ids: Sequence[int], search: TextSearch | None
) -> Steps[list[list[Any]]]:
    """List `[ID, remaining TTL, granted TTL]` for those of these leases that exist.

    Without IDs, list all leases whose keys the caller may read, and add the number of keys and the
    first of them. One row beyond the limit shows that the listing is incomplete.
    """
    store, meter = call.backend.store, Meter()
    # With auth enabled, this raises RpcError for a caller that is not a user.
    store.rights(call.caller)
    rows: list[list[Any]] = []
    for lease_id in ids or list(store.leases.by_id):
        if lease := store.leases.by_id.get(lease_id):
            remaining_s = store.leases.remaining_s(lease, call.backend.now_ns())
            with suppress(RpcError):
                keys = () if ids else (yield from _keys_of_lease(call, lease_id, search, meter))
                rows.append([str(lease_id), remaining_s, lease.ttl_s, *keys])
        if len(rows) > MAX_LEASES:
            break
        if meter.spend(10):
            yield
    return rows


def _encode_leases(rows: list[list[Any]], revision: int) -> Steps[list[bytes]]:
    listing = _Listing(MAX_LEASES)
    for row in rows:
        listing.rows.append(row)
        if listing.meter.spend(10):
            listing.flush()
            yield
    return listing.finish(revision)


def _matching_keys(call: Call, lease: int, search: TextSearch, meter: Meter) -> Steps[list[bytes]]:
    store, last, found = call.backend.store, b"", list[bytes]()
    while len(found) < KEYS_PER_LEASE and (attached := store.keyspace.lease_keys.get(lease)):
        store.rights(call.caller).require_lease(READ, lease)
        if not (keys := attached.after(last, BATCH)):
            break
        for key in keys:
            if len(key) <= MAX_TEXT_BYTES and search.matches(key):
                found.append(key)
            if meter.spend(1 + len(key) // SCANNED_BYTES_PER_US):
                yield
        last = keys[-1]
    return found


def _keys_of_lease(
    call: Call, lease_id: int, search: TextSearch | None, meter: Meter
) -> Steps[tuple[int, list[str]]]:
    """Return the number of keys and the first ones. Raises RpcError unless all are readable."""
    store = call.backend.store
    matching = (yield from _matching_keys(call, lease_id, search, meter)) if search else []
    store.rights(call.caller).require_lease(READ, lease_id)
    keys = store.keyspace.lease_keys.get(lease_id)
    if keys is None:
        return 0, []
    first = islice(matching or chain.from_iterable(keys.pages), KEYS_PER_LEASE)
    named = [key.decode("latin-1") for key in first if len(key) <= MAX_TEXT_BYTES]
    return sum(map(len, keys.pages)), named


def _read(
    call: Call,
    prefix: bytes | None,
    limit: int,
    scan: Callable[..., Steps[None]],
    *arguments: object,
) -> Steps[list[bytes]]:
    """Scan the current revision, for a user who may read all keys with the prefix, if any."""
    store, listing = call.backend.store, _Listing(limit)
    rights, keyspace = store.rights(call.caller), store.keyspace
    if prefix is not None:
        rights.require_interval(READ, prefix or b"\0", prefix_end(prefix))
    revision, pinned = keyspace.revision, keyspace.compacted
    keyspace.pin(pinned)
    try:
        yield from scan(keyspace, *arguments, listing)
    finally:
        keyspace.unpin(pinned)
    return listing.finish(revision)


def _validate_text(text: bytes) -> None:
    if len(text) > MAX_TEXT_BYTES:
        raise RpcError(Code.INVALID_ARGUMENT, f"the text is longer than {MAX_TEXT_BYTES} bytes")


async def _names(request: NamesRequest, call: Call) -> list[bytes]:
    _validate_text(request.text)
    limit = request.limit if 0 < request.limit < MAX_NAMES else MAX_NAMES
    if request.lease:
        return await call.backend.run(_read(call, None, limit, _attached, call, request.lease))
    scan = _deleted_matches if request.deleted else _matches if request.text else _children
    return await call.backend.run(_read(call, request.prefix, limit, scan, request))


async def _locks(_: EmptyRequest, call: Call) -> list[bytes]:
    return await call.backend.run(_read(call, None, MAX_LOCKS, _lock_rows, call))


async def _revisions(request: RevisionsRequest, call: Call) -> list[bytes]:
    """List `[revision at which to read it, is a deletion]` for a key's versions, newest first."""
    store, listing = call.backend.store, _Listing(MAX_REVISIONS)
    store.rights(call.caller).require_range(READ, request.key or b"\0")
    keyspace = store.keyspace
    versions = keyspace.index.versions(request.key) or []
    records = versions if isinstance(versions, list) else [versions]
    # Of the records up to a compaction, only the last can be read, and only at that revision.
    low = max(0, bisect_right(records, keyspace.compacted, key=MOD_REVISION) - 1)
    high = bisect_left(records, request.before or keyspace.revision + 1, key=MOD_REVISION)
    for record in reversed(records[max(low, high - MAX_REVISIONS - 1) : high]):
        oldest = keyspace.compacted if record.version else 0
        listing.rows.append([str(max(record.mod_revision, oldest)), not record.version])
    return listing.finish(keyspace.revision)


async def _leases(request: LeasesRequest, call: Call) -> list[bytes]:
    """Unlike LeaseTimeToLive, this needs no quorum. Without one, TTLs may be too short."""
    backend = call.backend
    assert isinstance(backend, MemberBackend), "only members have the web UI"
    _validate_text(request.text)
    search = TextSearch(request.text) if request.text else None
    rows = await backend.run(_lease_rows(call, request.ids, search))
    if rows and backend.has_leader():
        query = backend.query_leases([int(row[0]) for row in rows[:MAX_LEASES]])
        await loops.wait_until_done(query, timeout_s=backend.election_s)
        if query.done() and isinstance(reply := query.result(), LeaseReply):
            for row, ttl_s in zip(rows, reply.ttls_s, strict=False):
                row[1] = max(row[1], ttl_s)
    return await backend.run(_encode_leases(rows, backend.store.keyspace.revision))


METHODS: Final = {
    b"ui/leases": Method(LeasesRequest, untyped(_leases)),
    b"ui/names": Method(NamesRequest, untyped(_names)),
    b"ui/locks": Method(EmptyRequest, untyped(_locks)),
    b"ui/revisions": Method(RevisionsRequest, untyped(_revisions)),
}
