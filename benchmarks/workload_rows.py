"""The rows of the benchmark `workloads`: their data, their requests, and how each is checked.

Keys and values follow from fixed seeds, so all servers receive the same requests.
"""

import base64
import json
import ssl
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from benchmarks.grpc_client import prefixed
from benchmarks.v3 import KV, TXN_PUTS
from kvraft.core.mvcc import messages as m
from kvraft.lib.protobuf import encode

GRPC: Final = "gRPC"  # in place of an HTTP method
ROOT: Final = "/app/"  # the ordinary user may read and write only this prefix
LEASES: Final = range(1, 101)
TTL_S: Final = 7200  # of leases and tokens; longer than any run
WATCHERS: Final = 100
MAX_TXN_BYTES: Final = 1 << 20  # below both servers' limit for a request


class Request(NamedTuple):
    """A request, and what a successful response has: a size, and a number of markers."""

    method: str
    path: str
    body: bytes = b""
    least_bytes: int = 1
    marker: bytes = b""
    markers: int = 0
    revisions: int = 0  # that it adds to the v3 store

    def check(self, response: bytes) -> None:
        """Raise RuntimeError unless this is the body of a successful response."""
        if len(response) < self.least_bytes or (
            self.markers and response.count(self.marker) < self.markers
        ):
            raise RuntimeError(f"unexpected response to {self.path}: {response[:300]!r}")


def grpc(method: str, message: Any, **expected: Any) -> Request:
    return Request(GRPC, KV + method, prefixed(encode(message)), **expected)


def gateway(path: str, message: object, **expected: Any) -> Request:
    body = json.dumps(message, default=lambda data: base64.b64encode(data).decode())
    return Request("POST", f"/v3/{path}", body.encode(), **expected)


def prefix(directory: str) -> dict[str, Any]:
    return {"key": f"{directory}/".encode(), "range_end": f"{directory}0".encode()}


# --- values ----------------------------------------------------------------------------------


def binary(size: int) -> Callable[[Random], bytes]:
    return lambda random: random.randbytes(size)


def text(line: str) -> Callable[[Random], bytes]:
    """About 2 KB of this line, with another number in each."""
    count = 2000 // len(line.encode())
    return lambda random: "".join(
        line.format(random.randrange(100, 1000)) for _ in range(count)
    ).encode()


def backends(random: Random) -> bytes:
    """2 KB of JSON, like the input of a confd template."""
    names = [f"web-{number}" for number in random.sample(range(10, 100), 24)]
    return json.dumps(
        [{"name": n, "url": f"http://{n}.example:8080/", "zone": "a", "weight": 10} for n in names]
    ).encode()


def status(random: Random) -> bytes:
    """300 bytes of JSON, like a member's key in Patroni."""
    fixed = {"url": "postgres://db.example:5432/app", "state": "running", "role": "replica"}
    return json.dumps({**fixed, "tags": random.randbytes(110).hex()}).encode()


TEXTS: Final[dict[str, Callable[[Random], bytes]]] = {
    "YAML": text('- name: web-{0}\n  image: "registry.example/web:1.{0}"\n  ports:\n    - 8{0}\n'),
    "PEM": lambda random: ssl.DER_cert_to_PEM_cert(random.randbytes(1440)).encode(),
    "HTML": text('<li class="item"><a href="/shop?id={0}&amp;page=2">Item {0}</a></li>\n'),
    "non-ASCII text": text("{0}: Größe geändert, сервер недоступен, 設定を更新しました 🚀\n"),
}


class Keys(NamedTuple):
    """Directories of `size` keys each. A number selects a key, or its directory, cyclically."""

    name: str
    directories: int
    size: int
    make_value: Callable[[Random], bytes]
    is_v2: bool = False

    @property
    def total(self) -> int:
        return self.directories * self.size

    def directory(self, number: int) -> str:
        return f"{ROOT}{self.name}/{number % self.directories}"

    def key(self, number: int) -> bytes:
        return f"{self.directory(number)}/{number // self.directories % self.size:06}".encode()

    def value(self, number: int) -> bytes:
        """Each number has another value, of the same length."""
        return self.make_value(Random(number))

    def fill(self) -> list[Request]:
        """The requests that create all keys, in scattered order."""
        numbers = Random(0).sample(range(self.total), self.total)
        if self.is_v2:
            return [put(self, number) for number in numbers]
        step = min(TXN_PUTS, MAX_TXN_BYTES // len(self.value(0)))
        return [put_all(self, numbers[at : at + step]) for at in range(0, self.total, step)]


# --- requests --------------------------------------------------------------------------------


def put(keys: Keys, number: int) -> Request:
    key, value = keys.key(number), keys.value(number)
    if keys.is_v2:
        form = urlencode({"value": value}).encode()
        return Request("PUT", f"/v2/keys{key.decode()}", form, len(value))
    return grpc("Put", m.PutRequest(key, value), revisions=1)


def put_all(keys: Keys, numbers: Iterable[int]) -> Request:
    puts = [m.RequestOp(request_put=m.PutRequest(keys.key(n), keys.value(n))) for n in numbers]
    return grpc("Txn", m.TxnRequest(success=puts), revisions=1)


def put_directory(keys: Keys, number: int) -> Request:
    return put_all(keys, range(number, number + keys.total, keys.directories))


def update(keys: Keys, number: int) -> Request:
    """Kubernetes' update: compare a revision, put, else get."""
    key = keys.key(number)
    txn = m.TxnRequest(
        compare=[m.Compare(m.GREATER, m.MOD, key)],
        success=[m.RequestOp(request_put=m.PutRequest(key, keys.value(number)))],
        failure=[m.RequestOp(request_range=m.RangeRequest(key))],
    )
    return grpc("Txn", txn, revisions=1)


def get(keys: Keys, number: int) -> Request:
    key, size = keys.key(number), len(keys.value(number))
    if keys.is_v2:
        return Request("GET", f"/v2/keys{key.decode()}", least_bytes=size)
    return grpc("Range", m.RangeRequest(key), least_bytes=size)


def v2_list(query: str) -> Callable[[Keys, int], Request]:
    def request(keys: Keys, number: int) -> Request:
        size = keys.size * len(keys.key(0) + keys.value(0))
        return Request("GET", f"/v2/keys{keys.directory(number)}?{query}", least_bytes=size)

    return request


def v3_list(**fields: Any) -> Callable[[Keys, int], Request]:
    def request(keys: Keys, number: int) -> Request:
        message = m.RangeRequest(**prefix(keys.directory(number)), **fields)
        each = len(keys.key(0)) + (0 if message.keys_only else len(keys.value(0)))
        return grpc("Range", message, least_bytes=(message.limit or keys.size) * each)

    return request


def gateway_list(keys: Keys, number: int) -> Request:
    size = keys.size * len(base64.b64encode(keys.key(0) + keys.value(0)))
    return gateway("kv/range", prefix(keys.directory(number)), least_bytes=size)


def gateway_put(keys: Keys, number: int) -> Request:
    return gateway("kv/put", {"key": keys.key(number), "value": keys.value(number)}, revisions=1)


def renew(_keys: Keys, number: int) -> Request:
    leases = Random(number).sample(LEASES, len(LEASES))
    body = b"".join(prefixed(encode(m.LeaseRef(lease))) for lease in leases)
    renewed = encode(m.LeaseResponse(ttl=TTL_S))  # an unknown lease gets a response without a TTL
    path = "/etcdserverpb.Lease/LeaseKeepAlive"
    return Request(GRPC, path, body, marker=renewed, markers=len(leases))


def delete(keys: Keys, number: int) -> Request:
    if keys.is_v2:
        return Request("DELETE", f"/v2/keys{keys.directory(number)}?recursive=true")
    message = m.DeleteRangeRequest(**prefix(keys.directory(number)))
    deleted = encode(m.DeleteRangeResponse(deleted=keys.size))
    return grpc("DeleteRange", message, marker=deleted, markers=1, revisions=1)


def watch(keys: Keys, revision: int) -> Request:
    """A stream of the first directory's events; the marker occurs once in each."""
    if keys.is_v2:
        path = f"/v2/keys{keys.directory(0)}?wait=true&recursive=true&stream=true"
        return Request("GET", path, marker=b'"action":"set"')
    create = {**prefix(keys.directory(0)), "start_revision": revision}
    return gateway("watch", {"create_request": create}, marker=b'"mod_revision"')


# --- rows ------------------------------------------------------------------------------------


class Row(NamedTuple):
    """One workload: each caller sends its next request once it has the previous response."""

    name: str
    callers: int
    keys: Keys
    request: Callable[[Keys, int], Request]
    has_writer: bool = False  # another client overwrites the keys meanwhile
    has_watchers: bool = False  # a request ends when all of them have its event
    reconnects: bool = False  # for each request
    deletes: bool = False  # so each run creates the keys, and sends one request per directory
    per_s: int = 0  # The benchmark `everyday` sends at this rate, without waiting for responses.

    def requests(self) -> Sequence[Request]:
        """The requests that the callers cycle through; each key gets two values in turn."""
        keys = self.keys
        if self.deletes:
            return [self.request(keys, number) for number in range(keys.directories)]
        count = keys.directories if self.has_writer or self.request is put_directory else keys.total
        order = Random(1).sample(range(count), count)
        return [self.request(keys, n + turn * keys.total) for turn in (1, 2) for n in order]


SMALL: Final = Keys("small", 10, 100, binary(100))
LARGE: Final = Keys("large", 1, 20, binary(100_000))
FEW: Final = Keys("few", 100, 10, binary(300))
PODS: Final = Keys("pods", 2, 1000, binary(2000))
MANY: Final = Keys("many", 2, 10_000, binary(100))
LEASED: Final = Keys("leased", 1, len(LEASES), binary(100))
WATCHED: Final = Keys("watched", 1, 100, backends)
DOCUMENTS: Final = Keys("documents", 10, 100, backends, is_v2=True)
V2_FEW: Final = Keys("few", 100, 10, status, is_v2=True)
V2_MANY: Final = Keys("many", 2, 1000, status, is_v2=True)
OLDEST: Final = v3_list(limit=1, sort_order=m.ASCEND, sort_target=m.BY_CREATE)  # a lock's owner
SORTED: Final = v2_list("recursive=true&sorted=true")

ROWS: Final = (
    Row("v2 PUT, 2 KB of JSON", 32, DOCUMENTS, put),
    Row("v2 GET, 2 KB of JSON", 32, DOCUMENTS, get),
    Row("v2 list, 10 JSON values", 32, V2_FEW, v2_list("recursive=true"), has_writer=True),
    Row("v2 list, 1,000 JSON values, sorted", 4, V2_MANY, SORTED, has_writer=True),
    Row("Put, one caller", 1, SMALL, put),
    Row("Put", 32, SMALL, put),
    Row("Put, 100 KB", 4, LARGE, put),
    Row("Txn, update 2 KB", 32, PODS, update),
    Row("Txn, 100 puts", 4, SMALL, put_directory),
    Row("Range, one caller", 1, SMALL, get),
    Row("Range", 32, SMALL, get),
    Row("Range, 10 keys", 32, FEW, v3_list(), has_writer=True),
    Row("Range, 500 of 2 KB", 4, PODS, v3_list(limit=500), has_writer=True),
    Row("Range, 10,000 keys", 4, MANY, v3_list(), has_writer=True),
    Row("Range, 10,000, keys only", 4, MANY, v3_list(keys_only=True), has_writer=True),
    Row("Range, oldest of 1,000", 4, PODS, OLDEST, has_writer=True),
    Row("100 lease renewals", 8, LEASED, renew),
    Row("Gateway put", 32, FEW, gateway_put),
    Row("Gateway range, 10 keys", 32, FEW, gateway_list, has_writer=True),
    Row("Gateway range, 10,000 keys", 4, MANY, gateway_list, has_writer=True),
    *(
        Row(f"v2 {method}, 2 KB of {kind}", 32, Keys(kind[:3], 5, 100, value, is_v2=True), request)
        for kind, value in TEXTS.items()
        for method, request in (("PUT", put), ("GET", get))
    ),
    Row(f"v2 PUT to {WATCHERS} watchers", 1, WATCHED._replace(is_v2=True), put, has_watchers=True),
    Row(f"Gateway put to {WATCHERS} watchers", 1, WATCHED, gateway_put, has_watchers=True),
    Row("v2 GET, new TLS connection", 8, DOCUMENTS, get, reconnects=True),
    Row("v2 DELETE, 50 keys", 32, Keys("old", 400, 50, status, is_v2=True), delete, deletes=True),
    Row("DeleteRange, 1,000 keys", 1, Keys("old", 20, 1000, binary(100)), delete, deletes=True),
    Row("v2 PUT, one caller", 1, DOCUMENTS, put),
)
