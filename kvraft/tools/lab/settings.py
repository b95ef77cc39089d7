"""The command line of `kvraft lab`."""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from typing import Final

MAX_HOSTS: Final = 50  # each takes some 150 MB, and the network has enough addresses
_DESCRIPTION: Final = """\
Hosts on this machine, each with a network, a disk and processes of its own, that begin as
a cloud-config says: a cluster, the fleet, the network between containers.
Everything is in memory and gone at the end.
"""
_EXAMPLES: Final = """\
examples:
  kvraft lab up                            three central hosts and two workers
  kvraft lab up --central 1 --workers 0    a single host
  kvraft lab up cloud-config.yml           with a document of your own
  kvraft lab enter worker1                 a shell there
  kvraft lab enter central1 fleetctl list-machines
  kvraft lab kill central2                 cut its power; `start` switches it on again
  kvraft lab cut worker1                   pull its network cable; `heal` puts it back
  kvraft lab down

In place of the URL https://discovery.etcd.io/<token> a host gets that of the lab's own service.
"""


def parse(words: Sequence[str]) -> argparse.Namespace:
    """Read the words; ends the process as argparse does: 0 after help, 2 for what is wrong."""
    parser = argparse.ArgumentParser(
        prog="kvraft lab",
        description=_DESCRIPTION,
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    named = argparse.ArgumentParser(add_help=False)
    named.add_argument("--name", default="lab", help="of the lab, if there are several")
    up = commands.add_parser("up", parents=[named], help="start it; returns when all of it answers")
    up.add_argument("--central", type=int, default=3, metavar="N", help="hosts with the store (3)")
    up.add_argument("--workers", type=int, default=2, metavar="N", help="other hosts (2)")
    up.add_argument("document", nargs="?", help="cloud-config of all hosts")
    up.add_argument("for_workers", nargs="?", help="that of the workers, if it is another")
    commands.add_parser("down", parents=[named], help="end it; nothing is left")
    commands.add_parser("status", parents=[named], help="its hosts, and how they fare")
    commands.add_parser("logs", parents=[named], help="what they said when they were switched on")
    for command, about in (
        ("kill", "cut the power of a host"),
        ("start", "switch it on again; returns when all of it answers"),
        ("cut", "pull the network cable of a host"),
        ("heal", "put it back"),
    ):
        commands.add_parser(command, parents=[named], help=about).add_argument("host")
    enter = commands.add_parser("enter", parents=[named], help="a shell on a host, or a command")
    enter.add_argument("host")
    enter.add_argument("words", nargs=argparse.REMAINDER, metavar="COMMAND ...")
    # `kvraft lab --workers 1` starts one, too, and so does `kvraft lab cloud-config.yml`.
    first = words[0] if words else ""
    means_up = first not in commands.choices and (first[:1] in ("", "-") or os.path.exists(first))
    is_up = means_up and first not in ("-h", "--help")
    given = parser.parse_args(["up", *words] if is_up else words)
    if given.command == "up":
        if given.central < 1 or given.workers < 0 or given.central + given.workers > MAX_HOSTS:
            parser.error(f"--central is 1 at least, and there are {MAX_HOSTS} hosts at most")
    return given
