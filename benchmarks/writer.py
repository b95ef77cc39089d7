"""The latency of a single writer, in kvraft, in a real etcd, and in a server that only syncs.

That latency depends on how quickly the host wakes a thread, which changes from second to second.
So all servers run at the same time, and one client writes short bursts to each in turn.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator
from typing import Final

from benchmarks.load import VALUE_BYTES, key_path, read_responses
from benchmarks.runner import Option, Report, Servers, describe_machine, machine, require, table

BURST_WRITES: Final = 100
REQUESTS: Final = [
    b"PUT %b HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/x-www-form-urlencoded\r\n"
    b"Content-Length: %d\r\n\r\nvalue=%b"
    % (key_path(number).encode(), len("value=") + VALUE_BYTES, b"v" * VALUE_BYTES)
    for number in range(BURST_WRITES)
]

OPTIONS: Final = {"bursts": Option(50, f"number of bursts of {BURST_WRITES} writes per server")}


def sync_and_respond(listener: socket.socket, directory: str, log_bytes: int) -> None:
    """The floor: append each request to a preallocated file, sync it, and respond."""
    with listener.accept()[0] as connection, tempfile.TemporaryFile(dir=directory) as log:
        os.pwrite(log.fileno(), bytes(log_bytes), 0)
        while request := connection.recv(1 << 16):
            os.write(log.fileno(), request)
            os.fdatasync(log.fileno())
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}\n")


@contextlib.contextmanager
def floor_server(directory: str, bursts: int) -> Iterator[int]:
    """Run `sync_and_respond` in another process, and yield its port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = listener, directory, bursts * sum(map(len, REQUESTS))
        process = multiprocessing.Process(target=sync_and_respond, args=arguments)
        process.start()
        try:
            yield listener.getsockname()[1]
        finally:
            process.kill()
            process.join()


def latencies_ms(ports: dict[str, int], bursts: int) -> dict[str, float]:
    """Return each server's median over the bursts of the mean time per write."""
    samples: dict[str, list[float]] = {name: [] for name in ports}
    with contextlib.ExitStack() as stack:
        connections = {
            name: stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            for name, port in ports.items()
        }
        for _ in range(bursts):
            for name, connection in connections.items():
                began_s = time.perf_counter()
                for request in REQUESTS:
                    connection.sendall(request)
                    read_responses(connection, 1)
                samples[name].append((time.perf_counter() - began_s) * 1e3 / BURST_WRITES)
    return {name: statistics.median(taken) for name, taken in samples.items()}


def run(options: argparse.Namespace, servers: Servers) -> Report:
    require(servers, "etcd")
    found = {}
    for case, size, at_leader in (
        ("1", 1, True),
        ("3, leader", 3, True),
        ("3, follower", 3, False),
    ):
        with contextlib.ExitStack() as stack:
            ports = {}
            for server in servers.commands:
                cluster = stack.enter_context(servers.cluster(server, size))
                ports[server] = (cluster.leader() if at_leader else cluster.followers()[0]).ports[0]
            if size == 1:
                ports["floor"] = stack.enter_context(
                    floor_server(servers.directory, options.bursts)
                )
            found[case] = latencies_ms(ports, options.bursts)
    rows = [
        (case, server, f"{ms:.2f}", f"{latencies['etcd'] / ms:.2f}")
        for case, latencies in found.items()
        for server, ms in latencies.items()
    ]
    shown = table(("members", "server", "ms per write", "throughput over etcd's"), rows)
    return Report(f"{describe_machine(machine(servers))}.\n\n{shown}", found)
