"""Time to the first write of a new cluster with slow name resolution, in kvraft and in etcd.

    python -m benchmarks.firstwrite [--kind ipv6-dropped] [--server kvraft]

Three members with host names in their URLs start simultaneously in a network namespace (see
`benchmarks/network.py`). The time to the first acknowledged write is measured from their start,
and from the moment when all of them are listening.
"""

from __future__ import annotations

import argparse
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks import network
from jepsen_like.cluster.members import ETCD, KVRAFT, Member, wait_until

SERVERS: Final = {"kvraft": KVRAFT, "etcd": ETCD}
GIVE_UP_S: Final = 120.0
POLL_S: Final = 0.002  # a lone member takes its first write after some 100 ms


def named_members(command: Sequence[str], directory: Path) -> list[Member]:
    """Three members with host names in their URLs, in a private network namespace."""
    members = []
    for number, host in enumerate(network.HOSTS):
        ports = network.CLIENT_PORT, network.PEER_PORT
        member = Member(command, f"m{number}", directory, ports, network.address(number))
        member.listen_peer_url = member.peer_url
        member.peer_url = f"http://{host}:{network.PEER_PORT}"
        members.append(member)
    for member in members:
        member.initial_cluster = ",".join(f"{one.name}={one.peer_url}" for one in members)
    return members


def first_write_s(members: Sequence[Member]) -> tuple[float, float]:
    """Start new members and write: seconds since the start, and since all of them listened.

    They are killed afterwards. Raises TimeoutError.
    """

    def write() -> bool:
        for member in members:
            assert member.running, member.log_tail()
            try:
                response = member.call("PUT", "/v2/keys/first", {"value": "1"}, 1)
                # 200: an earlier attempt timed out, but was applied
                if response.status in (200, 201):
                    return True
            except OSError:
                continue
        return False

    def listen() -> bool:
        for member in members:
            socket.create_connection((member.host, member.ports[0]), 1).close()
        return True

    began_s = time.monotonic()
    try:
        for member in members:
            member.start()
        wait_until("all members listen", listen, GIVE_UP_S, POLL_S)
        listened_s = time.monotonic()
        wait_until("the first write", write, GIVE_UP_S, POLL_S)
        now_s = time.monotonic()
        return now_s - began_s, now_s - listened_s
    finally:
        for member in members:
            if member.process is not None:
                member.kill()


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.firstwrite")
    parser.add_argument("--kind", choices=network.KINDS, action="append")
    parser.add_argument("--server", choices=SERVERS, action="append")
    parser.add_argument("--here", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.here:
        with tempfile.TemporaryDirectory() as directory:
            both = first_write_s(named_members(SERVERS[options.server[0]], Path(directory)))
        print("{:.2f} s after the start, {:.2f} s after all listened".format(*both))
        return 0
    failed = False
    for kind in options.kind or network.KINDS:
        for server in options.server or SERVERS:
            words = [sys.executable, "-m", "benchmarks.firstwrite", "--here", "--server", server]
            done = subprocess.run(
                network.command(kind, words), stdout=subprocess.PIPE, text=True, check=False
            )
            failed |= done.returncode != 0
            print(f"{kind:<18}{server:<8}{done.stdout.strip() or 'no write'}", flush=True)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
