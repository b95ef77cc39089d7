"""The entry point of `kvraft dev`: starts the cluster and a frontend, and stops them.

The members are embedded nodes with client ports. After a signal the process stops all members and
dies by that signal, like the server. SIGHUP, which means that the terminal is gone, kills it at
once, so that the next start finds the ports free. `quit` and the end of a command pipe exit with 0;
invalid arguments with 2; a cluster that cannot start with 1.
"""

import asyncio
import io
import logging
import os
import signal
import sys
from collections.abc import Sequence
from functools import partial
from typing import Final, TextIO

from kvraft.errors import KvraftError
from kvraft.lib.files import with_read_only_advice
from kvraft.lib.program import daemon, logs, process
from kvraft.lib.program.daemon import SHUTDOWN_SIGNALS, Server, Shutdown
from kvraft.lib.program.process import StartRefused
from kvraft.testing.control import AsyncCluster
from kvraft.tools.dev.console import status
from kvraft.tools.dev.frontends import PROGRESS_NOTE_S, Frontend, PipeFrontend, TerminalFrontend
from kvraft.tools.dev.settings import (
    DEFAULT_NODES,
    DEFAULT_PORT,
    DevSettings,
    default_ports,
    describe_listener,
    parse,
    port_is_free,
)
from kvraft.tools.dev.terminal import Screen

TICK_MS: Final = 50
"""Elections within a second, and hardly any work while the cluster is idle."""
# The limit on attempts to move leadership away from a member.
# A transfer can time out on a busy machine, and fails each time if no other member can lead.
MAX_DEMOTIONS: Final = 5


def main(argv: Sequence[str]) -> None:
    """Run the command, and exit the process."""
    settings = parse(argv)
    process.prepare()
    process.raise_descriptor_limit()
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="backslashreplace")  # a code page lacks most characters
    logs.configure(logging.ERROR)
    screen = Screen(sys.stdout or io.StringIO(), os.environ)
    # With nohup, or in the background, Ctrl-C is ignored, and must stay so.
    signals = [one for one in SHUTDOWN_SIGNALS if signal.getsignal(one) is not signal.SIG_IGN]
    start = partial(_start, settings, screen, sys.stdin)
    # Nothing would restart it, and an abort would not restore the terminal.
    process.run_to_end(daemon.run(start, signals, abort_if_hung=False))


async def _start(
    settings: DevSettings, screen: Screen, stdin: TextIO | None, shutdown: Shutdown
) -> DevServer:
    slow = asyncio.get_running_loop().call_later(
        PROGRESS_NOTE_S, screen.note, "Starting the members ..."
    )
    try:
        cluster = await start_cluster(settings)
    except (KvraftError, OSError) as error:
        why = error.strerror if isinstance(error, OSError) else None
        file = f"{error.filename}: " if isinstance(error, OSError) and error.filename else ""
        print(f"kvraft dev: {file}{with_read_only_advice(why or str(error))}", file=sys.stderr)
        raise StartRefused(code=1) from error
    finally:
        slow.cancel()
    frontend: Frontend
    if settings.json:
        frontend = PipeFrontend(cluster, screen)
    else:
        print_banner(cluster, settings, screen)
        frontend = TerminalFrontend(cluster, screen, stdin)
    server = DevServer(cluster, frontend, shutdown)
    server.start()
    return server


async def start_cluster(settings: DevSettings) -> AsyncCluster:
    """Start the cluster at the configured ports. Raises KvraftError or OSError."""
    count = _member_count(settings)
    ports = default_ports(settings.client_port, count + settings.observers)
    for port in filter(None, ports):
        if not port_is_free(port):
            raise KvraftError(
                f"port {port} is in use by {describe_listener(port)}; stop it, or use "
                "--client-port 0 to pick free ports"
            )
    cluster = AsyncCluster(
        count,
        ports=ports[:count],
        data_dir=settings.data_dir,
        tick_ms=TICK_MS,
        ui="edit",
        enable_v3=settings.enable_v3,
    )
    await cluster.start()
    try:
        if settings.follower_first and count > 1:
            await _demote(cluster, cluster.members[0])
        for port in ports[count:]:
            await cluster.add_observer(port)
    except BaseException:
        await cluster.close()
        raise
    return cluster


async def _demote(cluster: AsyncCluster, name: str) -> None:
    """Have another member lead, if one can."""
    for _ in range(MAX_DEMOTIONS):
        if await cluster.wait_leader() != name:
            return
        await cluster.restart(name)  # a leader that stops transfers its leadership


def _member_count(settings: DevSettings) -> int:
    """Return the number of members: that of the data directory, if it has any.

    Raises KvraftError if `--nodes` gives another number.
    """
    found = 0
    if settings.data_dir is not None:
        while os.path.isdir(os.path.join(settings.data_dir, f"m{found + 1}")):
            found += 1
    wanted = settings.nodes or found or DEFAULT_NODES
    if found and wanted != found:
        raise KvraftError(
            f"{settings.data_dir} contains a {found}-member cluster; omit --nodes, or use "
            "another --data-dir"
        )
    return wanted


def print_banner(cluster: AsyncCluster, settings: DevSettings, screen: Screen) -> None:
    """Print the URLs of members and observers, and the first commands to try."""
    count = len(cluster.members)
    members = _pluralize(count, "member")
    if cluster.observers:
        members += f" and {_pluralize(len(cluster.observers), 'observer')}"
    whose = "its" if count == 1 else "their"
    kept = "in memory" if settings.data_dir is None else f"with {whose} data in {settings.data_dir}"
    screen.line(f"{screen.bold(f'kvraft dev: {members} {kept}')} (not for production)")
    screen.line()
    urls = cluster.urls
    # A follower's page can show the failover when the leader is killed.
    followers = (one.url for one in map(cluster.status, cluster.members) if one.state == "follower")
    web_ui_url = next(followers, urls[0])
    screen.line(f"  {screen.bold(web_ui_url)}  web UI: members, keys and live changes")
    screen.line()
    screen.line(status(cluster).text)
    key = "/v2/keys/greeting"
    last = cluster.url([*cluster.members, *cluster.observers][-1])
    examples = [
        ("set", f"curl {urls[0]}{key} -XPUT --data-urlencode value=hello"),
        ("get", f"kvraftctl --endpoints {urls[1 % count]} get /greeting"),
        ("watch", f"curl -N '{last}{key}?wait=true&stream=true'"),
    ]
    if settings.enable_v3:
        flag = "" if settings.client_port == DEFAULT_PORT else f" --endpoints {urls[0]}"
        examples.append(("v3", f"etcdctl{flag} put greeting hello"))
    screen.line()
    for what, words in examples:
        screen.line(f"  {screen.dim(f'{what:<6}')} {screen.bold(words)}")
    screen.line()
    screen.line("Ctrl-C stops the cluster.")


def _pluralize(count: int, what: str) -> str:
    return f"{count} {what}" if count == 1 else f"{count} {what}s"


class DevServer(Server):
    """The cluster and its frontend, as a daemon."""

    def __init__(self, cluster: AsyncCluster, frontend: Frontend, shutdown: Shutdown) -> None:
        self._cluster = cluster
        self._frontend = frontend
        self._shutdown = shutdown
        self._frontend_task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start reading commands; the cluster stops when the frontend returns."""
        self._frontend_task = asyncio.create_task(self._frontend.run())
        self._frontend_task.add_done_callback(self._on_frontend_done)

    def _on_frontend_done(self, task: asyncio.Task[None]) -> None:
        if task.cancelled():
            return
        error = task.exception()
        if error is None:
            self._shutdown.begin(0)
        else:  # a bug
            self._shutdown.fatal(error)

    def ready(self) -> bool:
        return self._cluster.leader is not None

    def status(self) -> str:
        return f"{len(self._cluster.members)}-member development cluster"

    async def stop(self) -> None:
        if self._frontend_task is not None:
            self._frontend_task.cancel()
            await asyncio.wait((self._frontend_task,))
        await self._frontend.close()
        await self._cluster.close()
