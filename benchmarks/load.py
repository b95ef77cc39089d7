"""Writes a given number of v2 keys as fast as possible."""

import socket
import urllib.parse
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

KEYS: Final = 1_000  # enough that no key is hot, few enough to load at once
VALUE_BYTES: Final = 100
LOADERS: Final = 16  # connections that load keys, so that writes share a disk sync
PIPELINE: Final = 64  # requests sent before their responses are read, when keys are loaded


def key_path(number: int) -> str:
    return f"/v2/keys/bench/{number % 100:02}/key-{number:09}"


def load_keys(url: str, count: int, path: Callable[[int], str] = key_path) -> None:
    """Write the keys 1 to ``count``, each once, 100 bytes each."""
    share = -(-count // LOADERS)
    starts = range(1, count + 1, share)
    with ThreadPoolExecutor(LOADERS) as pool:
        ends = [min(start + share, count + 1) for start in starts]
        list(pool.map(partial(load_range, url, path), starts, ends))


def load_range(url: str, path: Callable[[int], str], first: int, end: int) -> None:
    target = urllib.parse.urlsplit(url)
    assert target.hostname is not None
    body = b"value=" + b"v" * VALUE_BYTES
    tail = (
        f" HTTP/1.1\r\nHost: {target.netloc}\r\nContent-Length: {len(body)}\r\n"
        "Content-Type: application/x-www-form-urlencoded\r\n\r\n"
    ).encode() + body
    with socket.create_connection((target.hostname, target.port or 80), timeout=60) as connection:
        for start in range(first, end, PIPELINE):
            batch = [
                b"PUT %b%b" % (path(number).encode(), tail)
                for number in range(start, min(start + PIPELINE, end))
            ]
            connection.sendall(b"".join(batch))
            read_responses(connection, len(batch))


def read_responses(connection: socket.socket, count: int) -> None:
    """Read that many write responses; each ends with its JSON document and a line feed."""
    received = b""
    while received.count(b"}\n") < count:
        data = connection.recv(1 << 20)
        if not data:
            raise ConnectionError("cannot load the keys: the server closed the connection")
        received += data
    if received.count(b"HTTP/1.1 20") != count:
        raise RuntimeError(f"a write was rejected: {received[:500]!r}")
