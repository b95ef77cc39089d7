"""`kvraft lab`: starts hosts, and sends commands to their supervisor."""

from __future__ import annotations

import argparse
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NoReturn

from kvraft.errors import CallerError
from kvraft.layers.cloudinit.main import validate
from kvraft.layers.cloudinit.validator import ERROR
from kvraft.lib.http import user_gate
from kvraft.lib.program.optional_deps import import_optional
from kvraft.tools.lab import control, isolation, plan, programs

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

_INHERITED_VARIABLES: Final = ("PATH", "HOME", "LANG", "TMPDIR")  # not the settings of servers
_EXIT_INTERRUPTED: Final = 128 + signal.SIGINT


def parse(argv: Sequence[str]) -> argparse.Namespace:
    """Parse the arguments; exits as argparse does: 0 after help, 2 for bad usage."""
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
    enter.add_argument("argv", nargs=argparse.REMAINDER, metavar="COMMAND ...")
    # `kvraft lab --workers 1` starts one, too, and so does `kvraft lab cloud-config.yml`.
    first = argv[0] if argv else ""
    means_up = first not in commands.choices and (first[:1] in ("", "-") or os.path.exists(first))
    is_up = means_up and first not in ("-h", "--help")
    args = parser.parse_args(["up", *argv] if is_up else argv)
    if args.command == "up":
        if args.central < 1 or args.workers < 0 or args.central + args.workers > MAX_HOSTS:
            parser.error(f"--central is 1 at least, and there are {MAX_HOSTS} hosts at most")
    return args


def main(argv: Sequence[str]) -> NoReturn:
    args = parse(argv)
    try:
        if args.command == "up":
            up(args)
        elif args.command == "enter":
            enter(args)
        elif args.command == "logs":
            show_log(args.name)
        elif args.command == control.DOWN:
            control.stop_lab(args.name)
        else:
            response = control.request(args.name, args.command, getattr(args, "host", ""))
            if args.command == "status":
                print_hosts(response["hosts"])
            _print_warnings(response.get("broken", ()))
    except CallerError as error:
        sys.exit(f"kvraft lab: {error}")
    except KeyboardInterrupt:
        sys.exit(_EXIT_INTERRUPTED)
    sys.exit(0)


def up(args: argparse.Namespace) -> None:
    """Start a lab. Raises CallerError, after removing everything."""
    for library in ("yaml", "pyroute2"):  # else each host would fail by itself
        import_optional(library, "a lab")
    documents = [_read_cloud_config(path) for path in (args.document, args.for_workers)]
    namespaces = isolation.supervisor_command()
    network = isolation.Namespaces.network if namespaces else isolation.free_network()
    hosts = plan.hosts(network, args.central, args.workers, *documents)
    try:
        listening = control.bind_socket(args.name)
    except OSError:
        with suppress(control.NoLab):  # the other lab is still starting
            control.request(args.name, "status")  # raises for another user's
        raise CallerError(
            f"there is a lab of the name {args.name}: end it with `kvraft lab down`, or give this "
            "one another --name"
        ) from None
    # Opened here, since the supervisor may be in another network and see other users.
    kernel = user_gate.open_netlink()
    ports = [socket.create_server(("127.0.0.1", 0)) for _ in hosts]
    directory = "" if namespaces else _new_directory(args.name)
    request = {
        "folder": directory,
        "network": network,
        "hosts": hosts,
        "control": listening.fileno(),
        "kernel": kernel.fileno(),
        "user": os.getuid(),
        "ports": [(each.fileno(), f"http://127.0.0.1:{each.getsockname()[1]}") for each in ports],
    }
    process = subprocess.Popen(
        [*namespaces, *programs.python_command("kvraft.tools.lab.supervisor")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        pass_fds=[each.fileno() for each in (listening, kernel, *ports)],
        start_new_session=True,
        env={name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ},
    )
    assert process.stdin is not None and process.stdout is not None and process.stderr is not None
    try:
        with suppress(BrokenPipeError), process.stdin:  # the reason comes below
            process.stdin.write(json.dumps(request).encode())
        last = _read_boot_result(process.stdout)
    except BaseException:
        process.kill()  # this ends the supervisor, and so everything else
        if directory:  # the supervisor may have had no time to remove it
            isolation.remove_lab(directory)
        raise
    if last is None:
        raise CallerError(f"the lab cannot start: {process.stderr.read().decode().strip()}")
    if last["problem"]:
        raise CallerError(last["problem"])
    if not namespaces:
        print("no namespaces are allowed here: hosts share this machine's network and disk")
    print_hosts(last["hosts"])
    _print_warnings(last["broken"])


def _print_warnings(lines: Iterable[str]) -> None:
    for line in lines:
        print(line, file=sys.stderr)


def _new_directory(name: str) -> str:
    """Create an empty directory, removing the remains of a killed lab. Raises CallerError."""
    directory = f"{tempfile.gettempdir()}/kvraft-lab-{os.getuid()}-{name}"
    if os.path.isdir(directory) and os.lstat(directory).st_uid == os.getuid():
        isolation.remove_lab(directory)
    try:
        os.mkdir(directory, 0o700)
    except FileExistsError:
        raise CallerError(f"{directory} is another user's: give this lab another --name") from None
    return directory


def _read_boot_result(lines: Iterable[bytes]) -> dict[str, Any] | None:
    """Return the supervisor's first non-empty JSON object; empty ones only show that it runs."""
    for line in lines:
        output: dict[str, Any] = json.loads(line)
        if output:
            return output
    return None


def _read_cloud_config(path: str | None) -> str:
    """Read a cloud-config ("" without a path) and print its warnings. Raises CallerError."""
    if path is None:
        return ""
    try:
        with open(path, encoding="utf-8-sig") as file:
            text = file.read()
    except (OSError, UnicodeDecodeError) as error:
        raise CallerError(f"{path}: {error}") from None
    findings = validate(text)
    output = "\n".join(map(str, findings))
    if any(found.level == ERROR for found in findings):
        raise CallerError(f"{path}: nothing was started\n{output}")
    if output:
        print(f"{path}:\n{output}", file=sys.stderr)
    return text


def show_log(name: str) -> NoReturn:
    """Print the log of the hosts' boots. Raises CallerError."""
    response = control.request(name, "status")
    argv = [*_supervisor_nsenter(response), "cat", response["log"]]
    os.execvp(argv[0], argv)


def _supervisor_nsenter(response: Mapping[str, Any]) -> list[str]:
    """Return the argv prefix that runs a command in the namespaces of the supervisor."""
    if response["shared"]:
        return []
    user = ("--user", "--preserve-credentials") if os.geteuid() else ()
    return [
        "nsenter",
        f"--target={response['supervisor']}",
        *user,
        "--mount",
        "--pid",
        "--net",
        "--",
    ]


def enter(args: argparse.Namespace) -> NoReturn:
    """Replace this process by a shell or a command on a host. Raises CallerError."""
    response = control.request(args.name, "enter", args.host)
    if not response["init"]:
        raise CallerError(f"{args.host} is off")
    root = response["root"]
    about = programs.environment(args.host, root, os.environ.get("TERM", "dumb"))
    nsenter = programs.nsenter_command(response["init"], root)
    argv = [*_supervisor_nsenter(response), *nsenter, *(args.argv or programs.SHELL)]
    os.execvpe(argv[0], argv, about)


def print_hosts(hosts: Sequence[Sequence[str]]) -> None:
    programs.print_table([("HOST", "ADDRESS", "STATE", "FROM OUTSIDE"), *hosts], 2)
