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
from kvraft.lib.http import user_gate as usergate
from kvraft.lib.program.optional_deps import need
from kvraft.tools.lab import control, isolation, plan, programs
from kvraft.tools.lab.settings import parse

_INHERITED: Final = ("PATH", "HOME", "LANG", "TMPDIR")  # not the settings of servers
_INTERRUPTED: Final = 128 + signal.SIGINT


def main(words: Sequence[str]) -> NoReturn:
    given = parse(words)
    try:
        if given.command == "up":
            up(given)
        elif given.command == "enter":
            enter(given)
        elif given.command == "logs":
            show_log(given.name)
        elif given.command == control.DOWN:
            control.end(given.name)
        else:
            answer = control.ask(given.name, given.command, getattr(given, "host", ""))
            if given.command == "status":
                show(answer["hosts"])
            _complain(answer.get("broken", ()))
    except CallerError as error:
        sys.exit(f"kvraft lab: {error}")
    except KeyboardInterrupt:
        sys.exit(_INTERRUPTED)
    sys.exit(0)


def up(given: argparse.Namespace) -> None:
    """Start a lab. Raises CallerError, after removing everything."""
    for library in ("yaml", "pyroute2"):  # else each host would fail by itself
        need(library, "a lab")
    documents = [_read(path) for path in (given.document, given.for_workers)]
    namespaces = isolation.supervisor_command()
    network = isolation.Namespaces.network if namespaces else isolation.free_network()
    hosts = plan.hosts(network, given.central, given.workers, *documents)
    try:
        listening = control.listener(given.name)
    except OSError:
        with suppress(control.NoLab):  # the other lab is still starting
            control.ask(given.name, "status")  # raises for another user's
        raise CallerError(
            f"there is a lab of the name {given.name}: end it with `kvraft lab down`, or give this "
            "one another --name"
        ) from None
    kernel = usergate.open_netlink()  # the supervisor may be in another network and see other users
    ports = [socket.create_server(("127.0.0.1", 0)) for _ in hosts]
    folder = "" if namespaces else _new_folder(given.name)
    request = {
        "folder": folder,
        "network": network,
        "hosts": hosts,
        "control": listening.fileno(),
        "kernel": kernel.fileno(),
        "user": os.getuid(),
        "ports": [(each.fileno(), f"http://127.0.0.1:{each.getsockname()[1]}") for each in ports],
    }
    process = subprocess.Popen(
        [*namespaces, *programs.python("kvraft.tools.lab.supervisor")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        pass_fds=[each.fileno() for each in (listening, kernel, *ports)],
        start_new_session=True,
        env={name: os.environ[name] for name in _INHERITED if name in os.environ},
    )
    assert process.stdin is not None and process.stdout is not None and process.stderr is not None
    try:
        with suppress(BrokenPipeError), process.stdin:  # the reason comes below
            process.stdin.write(json.dumps(request).encode())
        last = _last_line(process.stdout)
    except BaseException:
        process.kill()  # this ends the supervisor, and so everything else
        if folder:  # the supervisor may have had no time to remove it
            isolation.remove(folder)
        raise
    if last is None:
        raise CallerError(f"the lab cannot start: {process.stderr.read().decode().strip()}")
    if last["problem"]:
        raise CallerError(last["problem"])
    if not namespaces:
        print("no namespaces are allowed here: hosts share this machine's network and disk")
    show(last["hosts"])
    _complain(last["broken"])


def _complain(lines: Iterable[str]) -> None:
    for line in lines:
        print(line, file=sys.stderr)


def _new_folder(name: str) -> str:
    """Make an empty folder, and remove the rest of a killed lab. Raises CallerError."""
    folder = f"{tempfile.gettempdir()}/kvraft-lab-{os.getuid()}-{name}"
    if os.path.isdir(folder) and os.lstat(folder).st_uid == os.getuid():
        isolation.remove(folder)
    try:
        os.mkdir(folder, 0o700)
    except FileExistsError:
        raise CallerError(f"{folder} is another user's: give this lab another --name") from None
    return folder


def _last_line(lines: Iterable[bytes]) -> dict[str, Any] | None:
    """The last line of the supervisor; the empty ones before only show that it runs."""
    for line in lines:
        said: dict[str, Any] = json.loads(line)
        if said:
            return said
    return None


def _read(path: str | None) -> str:
    """Read a document and print its warnings; "" for none. Raises CallerError for errors."""
    if path is None:
        return ""
    try:
        with open(path, encoding="utf-8-sig") as file:
            text = file.read()
    except (OSError, UnicodeDecodeError) as error:
        raise CallerError(f"{path}: {error}") from None
    findings = validate(text)
    said = "\n".join(map(str, findings))
    if any(found.level == ERROR for found in findings):
        raise CallerError(f"{path}: nothing was started\n{said}")
    if said:
        print(f"{path}:\n{said}", file=sys.stderr)
    return text


def show_log(name: str) -> NoReturn:
    """Print the log of the hosts' boots. Raises CallerError."""
    answer = control.ask(name, "status")
    words = [*_to_supervisor(answer), "cat", answer["log"]]
    os.execvp(words[0], words)


def _to_supervisor(answer: Mapping[str, Any]) -> list[str]:
    """The words that run a command in the namespaces of the supervisor."""
    if answer["shared"]:
        return []
    user = ("--user", "--preserve-credentials") if os.geteuid() else ()
    return ["nsenter", f"--target={answer['supervisor']}", *user, "--mount", "--pid", "--net", "--"]


def enter(given: argparse.Namespace) -> NoReturn:
    """Become a process of a host. Raises CallerError."""
    answer = control.ask(given.name, "enter", given.host)
    if not answer["init"]:
        raise CallerError(f"{given.host} is off")
    root = answer["root"]
    about = programs.environment(given.host, root, os.environ.get("TERM", "dumb"))
    entrance = programs.entrance(answer["init"], root)
    words = [*_to_supervisor(answer), *entrance, *(given.words or programs.SHELL)]
    os.execvpe(words[0], words, about)


def show(hosts: Sequence[Sequence[str]]) -> None:
    programs.print_table([("HOST", "ADDRESS", "STATE", "FROM OUTSIDE"), *hosts], 2)
