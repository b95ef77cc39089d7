"""Creates the driver that the global options select. Each driver is imported only when needed."""

from collections.abc import Callable
from typing import Final
lazy import ssl

from kvraft.layers.fleet.ctl.driver import Driver
from kvraft.layers.fleet.ctl.table import DEFAULT_ENDPOINT
from kvraft.lib.cli.errors import BAD_ARGUMENTS, ConfigError, Failure
from kvraft.lib.cli.url import Url, UrlError, parse_url
from kvraft.lib.go.url import with_scheme
from kvraft.lib.quoting import quote
lazy from kvraft.client.client import Client
lazy from kvraft.layers.fleet.ctl.api_driver import ApiDriver
lazy from kvraft.layers.fleet.ctl.ssh import SshError
lazy from kvraft.layers.fleet.ctl.store_driver import StoreDriver
lazy from kvraft.layers.fleet.ctl.tunnel import Tunnel, read_ssh_options
lazy from kvraft.layers.fleet.records import KeyLayout
lazy from kvraft.lib.cli.flags import Flags
lazy from kvraft.lib.cli.http import Transport, unix_socket
lazy from kvraft.lib.cli.tls import TlsFiles, make_context

# Without --driver, the etcd driver is used if the first endpoint has one of these ports.
STORE_PORTS: Final = (2379, 4001)
STORE_ENDPOINT: Final = "http://127.0.0.1:2379,http://127.0.0.1:4001"
# Requests over a Unix socket use this placeholder as the host in their URLs.
SOCKET_HOST: Final = "domain-sock"


def connect(options: Flags, warn: Callable[[str], None]) -> Driver:
    """Create the driver that the options select, without sending a request. Raises Failure.

    `warn` prints warnings about the fleet.
    """
    endpoint = options.text("endpoint")
    first, comma, others = endpoint.partition(",")
    if ":" in first and ":/" not in first:  # neither a path nor `unix:/PATH`
        endpoint = with_scheme(first) + comma + others
    try:
        kind = options.text("driver") or _driver_kind(endpoint)
        if kind.lower() == "api":
            return _create_api_driver(options, endpoint)
        if kind.lower() == "etcd":
            return _create_store_driver(
                options, STORE_ENDPOINT if endpoint == DEFAULT_ENDPOINT else endpoint, warn
            )
        raise UrlError(f"unrecognized driver {quote(kind)}")
    except (ConfigError, ValueError, OSError) as error:
        text = error.message if isinstance(error, ConfigError) else str(error)
        raise Failure(f"Unable to initialize client: {text}\n", BAD_ARGUMENTS) from None


def _driver_kind(endpoint: str) -> str:
    return "etcd" if parse_url(endpoint.partition(",")[0]).address[1] in STORE_PORTS else "API"


def _create_api_driver(options: Flags, endpoint: str) -> Driver:
    url = parse_url(endpoint.partition(",")[0])
    timeout_s = options.seconds("request-timeout")
    if url.scheme in ("unix", "file"):
        if url.host:
            raise UrlError(f'unable to connect to host {quote(url.host)} with scheme "unix"')
        dial = unix_socket(url.path)
        url = Url("http", SOCKET_HOST)
    elif url.scheme in ("http", "https"):
        dial = None
    else:
        raise UrlError("URL scheme undefined")
    if tunnel := _open_tunnel(options, endpoint):
        dial = unix_socket(tunnel.address)
    transport = Transport(lambda: _tls_context(options), timeout_s, dial)
    return ApiDriver(transport, url, endpoint, timeout_s, tunnel)


def _create_store_driver(options: Flags, endpoints: str, warn: Callable[[str], None]) -> Driver:
    files = tls_files(options)
    if tunnel := _open_tunnel(options, endpoints, tcp=True):
        endpoints = f"{parse_url(endpoints.partition(',')[0]).scheme}://{tunnel.address}"
    client = Client(
        endpoints,
        username=options.text("etcd-username") or None,
        password=options.text("etcd-password") or None,
        timeout_s=options.seconds("request-timeout"),
        ca_file=files.ca or None,
        cert_file=files.cert or None,
        key_file=files.key or None,
    )
    return StoreDriver(client, KeyLayout(options.text("etcd-key-prefix")), warn, tunnel)


def _open_tunnel(options: Flags, endpoints: str, *, tcp: bool = False) -> Tunnel | None:
    """Open a tunnel to the first endpoint if --tunnel is given. Raises Failure."""
    if not options.text("tunnel"):
        return None
    url = parse_url(endpoints.partition(",")[0])
    host, port = url.address
    target = url.path if url.scheme == "unix" else f"{f'[{host}]' if ':' in host else host}:{port}"
    try:
        return Tunnel(read_ssh_options(options), target, tcp=tcp)
    except SshError as error:
        text = f"Unable to initialize client: failed initializing SSH client: {error}\n"
        raise Failure(text, BAD_ARGUMENTS) from None


def _tls_context(options: Flags) -> ssl.SSLContext:
    return make_context(tls_files(options))


def tls_files(options: Flags) -> TlsFiles:
    names = ("ca", "cert", "key")
    return TlsFiles(
        *(options.text(f"{name}-file") or options.text(f"etcd-{name}file") for name in names)
    )


def fleetd_at(options: Flags, url: str) -> Driver | None:
    """Create a driver for another fleetd; None if `url` is invalid."""
    try:
        return _create_api_driver(options, url)
    except UrlError:
        return None
