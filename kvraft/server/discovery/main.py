"""The entry point of `kvraft-discovery`: starts and stops the service.

With `--embedded`, a member in the same process stores the tokens, so that no other server is
needed. Like the server, the process exits by the signal that stopped it.
"""

import asyncio
import os
import socket
import sys
from contextlib import suppress
from functools import partial
from typing import Final

from kvraft.lib import system
from kvraft.lib.net.urls import Address, format_url, join_host_port
from kvraft.lib.program import daemon, logs, process
from kvraft.lib.program.daemon import Server, Shutdown
from kvraft.lib.program.flags import Exit
from kvraft.lib.program.process import start_refused
from kvraft.server import lifecycle
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.settings import ServerSettings
from kvraft.server.discovery import settings
from kvraft.server.discovery.backend import Backend, HttpBackend
from kvraft.server.discovery.embedded import MemberBackend
from kvraft.server.discovery.listener import DiscoveryListener
from kvraft.server.discovery.service import DiscoveryService, RateLimit
from kvraft.server.discovery.settings import DiscoverySettings
from kvraft.server.lifecycle import MemberServer

MEMBER_NAME: Final = "discovery"
# These addresses are reserved for documentation, and nothing is ever sent there.
_ROUTE_PROBES: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))

_log = logs.logger("discovery")


def main(argv: list[str] | None = None) -> None:
    """Entry point of the command; ends the process."""
    outcome = settings.parse(sys.argv[1:] if argv is None else argv, os.environ)
    if isinstance(outcome, Exit):
        outcome.exit()
    system.exit_if(system.unix_only("kvraft-discovery"))
    if sys.flags.optimize:
        sys.exit("kvraft-discovery: cannot run with -O: assertions protect the data")
    logs.configure(formatter=process.log_formatter("text", os.environ))
    process.prepare()
    process.raise_descriptor_limit()
    process.run_to_end(daemon.run(partial(start, outcome)))


class DiscoveryServer(Server):
    """The discovery service with its backend and listener."""

    def __init__(self, options: DiscoverySettings, member: MemberServer | None) -> None:
        self._settings = options
        self._member = member
        self._backend: Backend = (
            HttpBackend(options.etcd) if member is None else MemberBackend(member.member)
        )
        rate = None
        if options.new_per_minute:
            rate = RateLimit(options.new_per_minute, asyncio.get_running_loop().time)
        self._service = DiscoveryService(
            self._backend, options.host, token_ttl_s=options.token_ttl_s, new_rate=rate
        )
        self._listener = DiscoveryListener(self._service, options.max_connections, sys.stdout)

    async def start(self) -> None:
        """Start the backend and listen. Raises StartRefused if the address cannot be bound."""
        options = self._settings
        await self._backend.start()
        listen_url = format_url(Address("http", options.listen_host, options.listen_port))
        try:
            port = await self._listener.start(listen_url)
        except OSError as error:
            raise start_refused(str(error.strerror or error), "discovery") from error
        prefix = self._service.host = options.host or own_url(options.listen_host, port)
        store = options.etcd or f"embedded:{options.embedded_dir}"
        _log.info('discovery server started with etcd "%s" and host "%s"', store, prefix)
        _log.info("discovery serving on %s", join_host_port(options.listen_host, port))
        if options.embedded_dir:
            _log.info("to create a token: curl -w '\\n' '%s/new?size=3'", prefix)

    def ready(self) -> bool:
        """Always true: clients get a response even while the backend is down."""
        return True

    def status(self) -> str:
        return f"serving discovery tokens at {self._service.host}"

    async def stop(self) -> None:
        await self._listener.stop()
        await self._backend.stop()
        if self._member is not None:
            await self._member.stop()


async def start(options: DiscoverySettings, shutdown: Shutdown) -> Server:
    """Start the service, and its embedded member if configured. Raises StartRefused."""
    member = None
    if options.embedded_dir:
        member = await lifecycle.start_member(
            embedded_member_settings(options),
            shutdown.fatal,
            on_removed=lambda: shutdown.begin(0),
            owns_process=False,
        )
    server = DiscoveryServer(options, member)
    try:
        await server.start()
    except BaseException:
        await server.stop()
        raise
    return server


def embedded_member_settings(options: DiscoverySettings) -> ServerSettings:
    """Build the settings of the embedded member: a single-member cluster without a peer port."""
    urls = (options.client_url,) if options.client_url else ()
    flags = ["--name", MEMBER_NAME, "--data-dir", options.embedded_dir]
    parsed = server_settings.parse(flags, {})
    assert isinstance(parsed, ServerSettings), parsed
    peer_urls = parsed.initial_advertise_peer_urls
    return parsed._replace(
        listen_peer_urls=(),
        listen_client_urls=urls,
        advertise_client_urls=urls or parsed.advertise_client_urls,
        initial_cluster={MEMBER_NAME: peer_urls},
    )


def own_url(listen_host: str, port: int) -> str:
    """Guess the URL at which clients reach this service."""
    host = listen_host
    if host in ("", "0.0.0.0", "::"):
        host = _outward_address()
    return f"http://{join_host_port(host, port)}"


def _outward_address() -> str:
    """Return this machine's source address on the default route, or else 127.0.0.1."""
    for family, address in _ROUTE_PROBES:
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            # Connecting a datagram socket only looks up the route, and sends nothing.
            probe.connect((address, 9))
            host: str = probe.getsockname()[0]
            # A link-local address is useless without the name of each client's own interface.
            if not host.startswith("fe80:"):
                return host
    return "127.0.0.1"
