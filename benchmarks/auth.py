"""``make passwords``: what they cost a request in processor time, kvraft beside a real etcd.

    python -m benchmarks.auth [--rounds 5] [--seconds 2]

One member of each. In each round both are asked without auth, then with it: as a guest, and as a
user whose password the member has to check. What is printed is the median over the rounds, and
what the member itself used, so the program that asks does not count.

For quiet moments.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import statistics
import sys
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, TypeAlias
from urllib.parse import urlsplit

from benchmarks.load import KEYS, load_keys, run_wrk
from benchmarks.report import aligned, describe_machine
from benchmarks.runner import (
    MISSING,
    add_server_options,
    in_turn,
    lacks_programs,
    machine,
    progress,
    servers_of,
)
from jepsen_like.cluster.members import Member

CONNECTIONS: Final = 8  # etcd takes some 50 ms for a password, and all have to be served in a run
KINDS: Final = {"get": "GET", "put": "PUT"}
OFF, GUEST, USER = "auth off", "auth on, a guest with permission", "auth on, a user with a password"
ROOT: Final = ("root", "secret")
PERSON: Final = ("ann", "word")
ROLE: Final = {"role": "all", "permissions": {"kv": {"read": ["/*"], "write": ["/*"]}}}

_Figures: TypeAlias = dict[tuple[str, str], dict[str, list[float]]]
"""Microseconds of each round, by the case, the kind of request and the server."""


def basic(user: tuple[str, str]) -> str:
    return "Authorization: Basic " + base64.b64encode(":".join(user).encode()).decode()


def change(member: Member, method: str, path: str, document: object = None) -> None:
    """A request of the administrator. Raises RuntimeError if it is refused."""
    target = urlsplit(member.client_url)
    connection = http.client.HTTPConnection(target.netloc, timeout=10)
    name, _, content = basic(ROOT).partition(": ")
    headers = {name: content, "Content-Type": "application/json"}
    connection.request(method, f"/v2/auth{path}", json.dumps(document), headers)
    answer = connection.getresponse()
    text = answer.read()
    connection.close()
    if answer.status not in (200, 201):
        raise RuntimeError(f"{method} {path}: {answer.status} {text.decode()}")


def add_users(member: Member) -> None:
    change(member, "PUT", "/users/root", {"user": ROOT[0], "password": ROOT[1]})
    change(member, "PUT", "/roles/all", ROLE)
    person = {"user": PERSON[0], "password": PERSON[1], "roles": [ROLE["role"]]}
    change(member, "PUT", f"/users/{PERSON[0]}", person)


def request_us(member: Member, kind: str, seconds: int, headers: Sequence[str] = ()) -> float:
    """The member's processor time for one request. Raises RuntimeError if one failed."""
    before_s = member.cpu_seconds()
    seen = run_wrk(member.client_url, kind, CONNECTIONS, seconds, headers=headers)
    if seen.failed or not seen.requests:
        raise RuntimeError(f"{seen.failed} of {seen.requests} requests have failed")
    return 1e6 * (member.cpu_seconds() - before_s) / seen.requests


def run_round(member: Member, server: str, seconds: int, figures: _Figures) -> None:
    for kind in KINDS:
        figures[OFF, kind][server].append(request_us(member, kind, seconds))
    change(member, "PUT", "/enable")
    for kind in KINDS:
        figures[GUEST, kind][server].append(request_us(member, kind, seconds))
        as_person = request_us(member, kind, seconds, [basic(PERSON)])
        figures[USER, kind][server].append(as_person)
    change(member, "DELETE", "/enable")


def table(figures: _Figures) -> str:
    servers = list(next(iter(figures.values())))
    rows = [("", "request", *servers)]
    for (case, kind), by_server in figures.items():
        times = (f"{statistics.median(by_server[server]):,.0f} µs" for server in servers)
        rows.append((case, KINDS[kind], *times))
    return "\n".join(aligned(rows))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.auth", description=(__doc__ or "").split("\n")[0]
    )
    parser.add_argument("--rounds", type=int, default=5, help="runs of each case (default: 5)")
    parser.add_argument("--seconds", type=int, default=2, help="length of one run (default: 2)")
    add_server_options(parser)
    options = parser.parse_args(arguments)
    servers = servers_of(options)
    if lacks_programs(servers, wrk=True):
        return MISSING
    figures: _Figures = defaultdict(lambda: defaultdict(list))
    with servers.cluster("kvraft", 1) as ours, servers.cluster("etcd", 1) as theirs:
        members = {"kvraft": ours.members[0], "etcd": theirs.members[0]}
        for member in members.values():
            load_keys(member.client_url, KEYS)
            add_users(member)
        for number in range(options.rounds):
            for server in in_turn(list(members), number):
                run_round(members[server], server, options.seconds, figures)
            progress(f"round {number + 1} of {options.rounds}")
    print(describe_machine(machine(servers)), table(figures), sep="\n\n")
    if options.json is not None:
        named = {f"{case}, {KINDS[kind]}": seen for (case, kind), seen in figures.items()}
        options.json.write_text(json.dumps(named, indent=1, ensure_ascii=False) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
