"""What the clients of the soak request, and the data that they read."""

import json
from collections.abc import Iterator
from typing import Final, NamedTuple

from jepsen_like.soak.wire import GRPC, JSON, Request
from kvraft.core.mvcc import messages as mvcc
from kvraft.core.mvcc.slices import finish
from kvraft.lib import protobuf, protobuf_json
from kvraft.server.v3.backend import message_prefix
from kvraft.server.v3.messages import CampaignRequest
from kvraft.server.v3.routes import ROUTES

RANGE_KEYS: Final = 4000  # take several loop iterations to read
TXN_KEYS: Final = 100  # within the default of --max-txn-ops
LISTING_BYTES: Final = 1_000_000  # more than the buffers of a slow connection hold
POLLED_BYTES: Final = 200_000  # a directory of certificates, as confd polls it
DIRECTORY_KEYS: Final = 50
LARGE_VALUE: Final = b"v" * 100_000  # more than the default window of HTTP/2
WATCHED_BYTES: Final = 500  # a few events; then a watcher has finished
_ROUTES: Final = {route.name.partition("/")[2]: route for route in ROUTES}


class Rpc(NamedTuple):
    """A call of the v3 API."""

    method: str
    message: protobuf.Message = mvcc.EmptyRequest()

    def grpc(self) -> Request:
        data, path = protobuf.encode(self.message), _ROUTES[self.method].name
        return Request("POST", f"/{path}", message_prefix(len(data)) + data, GRPC)

    def gateway(self) -> Request:
        data = b"".join(finish(protobuf_json.encode_in_slices(self.message)))
        return Request("POST", f"/v3/{_ROUTES[self.method].paths.split()[0]}", data, JSON)


class Operation(NamedTuple):
    name: str
    request: Request | Rpc
    min_bytes: int = 0
    """A successful response is at least this long."""
    waits: bool = False
    """The response depends on other clients."""
    is_endless: bool = False
    """A client leaves once it has `min_bytes`."""


def put(path: str, value: bytes) -> Request:
    return Request("PUT", path, b"value=" + value)


def watch(key: bytes, range_end: bytes = b"", revision: int = 0) -> Rpc:
    return Rpc("Watch", mvcc.WatchRequest(mvcc.WatchCreateRequest(key, range_end, revision)))


def lock(lease: int) -> Rpc:
    return Rpc("Lock", CampaignRequest(b"/lock", lease))


def _get(name: str, path: str, min_bytes: int = 0) -> Operation:
    return Operation(name, Request("GET", path), min_bytes, "wait=" in path, "stream=" in path)


POLL: Final = _get("poll", "/v2/keys/polled", POLLED_BYTES)
LOCK: Final = Operation("lock", lock(0), waits=True)  # each client substitutes its own lease
SNAPSHOT: Final = Operation("snapshot", Rpc("Snapshot"), 2 * LISTING_BYTES)
LARGE_WRITE: Final = put("/v2/keys/watched/large", LARGE_VALUE)
STORE: Final = (
    POLL,
    _get("listing", "/v2/keys/listed?recursive=true&quorum=true", LISTING_BYTES),
    Operation("v2 write", LARGE_WRITE, len(LARGE_VALUE)),
    _get("long poll", "/v2/keys/watched?recursive=true&wait=true"),
    _get("v2 watch", "/v2/keys/watched?recursive=true&wait=true&stream=true", WATCHED_BYTES),
    _get("backup", "/v2/admin/backup", 2 * LISTING_BYTES),
    Operation("range", Rpc("Range", mvcc.RangeRequest(b"/listed/", b"/listed0")), LISTING_BYTES),
    Operation("v3 write", Rpc("Put", mvcc.PutRequest(b"/watched/large", LARGE_VALUE, 0, True))),
    Operation("v3 watch", watch(b"/watched/", b"/watched0"), WATCHED_BYTES, True, True),
    LOCK,
    SNAPSHOT,
)


def fill_directory(path: str, size: int) -> list[Request]:
    return [put(f"{path}/{n}", b"v" * (size // DIRECTORY_KEYS)) for n in range(DIRECTORY_KEYS)]


def fill_store() -> Iterator[Request]:
    yield from fill_directory("/v2/keys/polled", POLLED_BYTES)
    yield from fill_directory("/v2/keys/listed", LISTING_BYTES)
    value = b"v" * (LISTING_BYTES // RANGE_KEYS)
    puts = [mvcc.PutRequest(b"/listed/%d" % n, value) for n in range(RANGE_KEYS)]
    for at in range(0, RANGE_KEYS, TXN_KEYS):
        batch = [mvcc.RequestOp(request_put=one) for one in puts[at : at + TXN_KEYS]]
        yield Rpc("Txn", mvcc.TxnRequest(success=batch)).gateway()


def discovery(token: str) -> tuple[Operation, ...]:
    """The operations on a token whose directory has `LISTING_BYTES`."""
    return (
        _get("new token", "/new"),
        _get("registrations", f"/{token}", LISTING_BYTES),
        Operation("register", put(f"/{token}/late", b"v" * (LISTING_BYTES // DIRECTORY_KEYS))),
        # No event comes, so its clients leave after the headers.
        _get("token watch", f"/{token}/absent?wait=true")._replace(is_endless=True),
    )


def submit_unit(number: int) -> Request:
    """A unit that never runs. `DIRECTORY_KEYS` of them have `POLLED_BYTES`."""
    option = {"section": "Unit", "name": "Description", "value": "v" * 1000}
    options = [option] * (POLLED_BYTES // DIRECTORY_KEYS // len(option["value"]))
    body = json.dumps({"desiredState": "inactive", "options": options}).encode()
    return Request("PUT", f"/fleet/v1/units/soak{number}.service", body, JSON)


FLEET: Final = (
    _get("units", "/fleet/v1/units", POLLED_BYTES),
    _get("fleet", "/kvraft/v1/fleet"),
    Operation("submit", submit_unit(0)),
)
