"""Load on one URL: timed load by wrk, and a given number of keys written as fast as possible.

wrk does the measuring because it costs far less per request than the server. Its script is
`lua/load.lua`.
"""

from __future__ import annotations

import json
import socket
import subprocess
import urllib.parse
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

SCRIPT: Final = Path(__file__).parent / "lua" / "load.lua"
KEYS: Final = 1_000  # enough that no key is hot, few enough to load at once
VALUE_BYTES: Final = 100  # as in lua/load.lua
THREADS: Final = 1  # wrk threads; on two cores a second one would compete with the server
LOADERS: Final = 16  # connections that load keys, so that writes share a disk sync
PIPELINE: Final = 64  # requests sent before their responses are read, when keys are loaded


class Measured(NamedTuple):
    requests: int
    seconds: float
    p50_ms: float
    p99_ms: float
    failed: int

    @property
    def per_s(self) -> float:
        """Successful requests per second."""
        return (self.requests - self.failed) / self.seconds


def run_wrk(
    url: str,
    kind: str,
    connections: int,
    seconds: int,
    among: int = KEYS,
    value_bytes: int = VALUE_BYTES,
    headers: Sequence[str] = (),
) -> Measured:
    """Run one kind of load ("get", "quorum", "put") on `KEYS` keys, spread over `among` keys.

    The keys must exist. `headers` are sent with every request, each as "Name: value".
    """
    command = ["wrk", f"-t{THREADS}", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s"]
    command += [word for header in headers for word in ("--header", header)]
    command += ["--script", str(SCRIPT), url, "--", kind, str(KEYS)]
    # One less: a multiple of 100 would hit the same one of the hundred directories each time.
    step = max(1, among // KEYS - 1)
    command += [str(step), str(value_bytes)]
    finished = subprocess.run(command, capture_output=True, text=True, check=False)
    if finished.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {finished.stdout}{finished.stderr}")
    seen = json.loads(finished.stdout.strip().splitlines()[-1])
    return Measured(
        requests=seen["requests"],
        seconds=seen["duration_us"] / 1e6,
        p50_ms=seen["p50_us"] / 1e3,
        p99_ms=seen["p99_us"] / 1e3,
        failed=seen["refused"] + seen["broken"],
    )


def key_path(number: int) -> str:
    """The path of the key with this number, as in lua/load.lua."""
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
