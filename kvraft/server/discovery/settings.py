"""The settings of `kvraft-discovery`, from its command line and the environment.

Pure: nothing is printed or started here. `--addr`, `--etcd` and `--host`, with their short forms,
variables and messages, are those of CoreOS's service, so that this one can replace it.
"""

import argparse
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, NoReturn
from urllib.parse import urlsplit

from kvraft import __version__
from kvraft.lib.go.durations import parse_whole
from kvraft.lib.go.url import with_scheme
from kvraft.lib.net.urls import MAX_PORT, UrlError, check_url_syntax, normalize_url, split_host_port
from kvraft.lib.program.flags import Exit
from kvraft.server.discovery import limits

DEFAULT_ADDR: Final = ":8087"
DEFAULT_ETCD: Final = "http://127.0.0.1:2379"
DEFAULT_HOST: Final = "https://discovery.etcd.io"
SYNTAX_STATUS: Final = 2

_HELP: Final = """\
Usage of kvraft-discovery:
  -a, --addr string           address to listen on (default: :8087)
  -e, --etcd string           URL of the v2 cluster that stores the tokens
                              (default: http://127.0.0.1:2379)
  -h, --host string           base URL of new tokens (default: https://discovery.etcd.io,
                              or this machine's address with --embedded)
      --embedded dir          store the tokens in an embedded member with this data directory
      --client-url url        URL at which the embedded member serves clients (default: none)
      --token-ttl duration    expire tokens after this time, such as 1d; 0 is never (default: 0)
      --new-per-minute n      limit of new tokens per client address and minute; 0 is unlimited
                              (default: {rate})
      --max-connections n     limit of concurrent client connections (default: {connections})
      --version               print the version
      --help                  print this help
"""
HELP: Final = _HELP.format(rate=limits.NEW_TOKENS_PER_MINUTE, connections=limits.MAX_CONNECTIONS)
EXAMPLES: Final = """
Each option can be set in the environment: DISC_ADDR for --addr, DISC_TOKEN_TTL for --token-ttl.

Examples:
  run a self-contained discovery service:
    kvraft-discovery --embedded /var/lib/kvraft-discovery
  store the tokens in a cluster, behind a reverse proxy that terminates TLS:
    kvraft-discovery --addr 127.0.0.1:8087 --etcd http://10.0.0.1:2379 --host https://d.example.com
  create a token for three members, and start the first member:
    curl -w '\\n' 'http://127.0.0.1:8087/new?size=3'
    kvraft --name infra0 --discovery http://127.0.0.1:8087/<token> ...
"""


class DiscoverySettings(NamedTuple):
    """The settings of the service. An empty `etcd` selects the embedded member."""

    listen_host: str
    listen_port: int
    etcd: str
    host: str
    embedded_dir: str
    client_url: str
    token_ttl_s: int
    new_per_minute: int
    max_connections: int


class _UsageError(Exception):
    """The settings are invalid; the text is for the user."""


class _Parser(argparse.ArgumentParser):
    """Raises errors instead of exiting the process."""

    def error(self, message: str) -> NoReturn:
        raise _UsageError(message)


def parse(argv: Sequence[str], environ: Mapping[str, str]) -> DiscoverySettings | Exit:
    """Read the settings; a flag overrides its variable, and an empty variable is ignored."""
    parser = _Parser(prog="kvraft-discovery", add_help=False, allow_abbrev=False)
    for letter, name in (("-a", "addr"), ("-e", "etcd"), ("-h", "host")):
        parser.add_argument(letter, f"--{name}")
    for name in ("embedded", "client-url", "token-ttl", "new-per-minute", "max-connections"):
        parser.add_argument(f"--{name}")
    for name in ("help", "version"):
        parser.add_argument(f"--{name}", action="store_true")
    if list(argv) in (["help"], ["version"]):
        argv = [f"--{argv[0]}"]
    try:
        given, left = parser.parse_known_args(list(argv))
        if given.help:
            return Exit(0, HELP + EXAMPLES, on_stdout=True)
        if given.version:
            return Exit(0, f"kvraft-discovery {__version__}\n", on_stdout=True)
        if left:
            what = "unknown flag" if left[0].startswith("-") else "unexpected argument"
            raise _UsageError(f"{what}: {left[0]}")
        return _build_settings(
            {name: _flag_or_env(name, vars(given), environ) for name in vars(given)}
        )
    except _UsageError as error:
        return Exit(SYNTAX_STATUS, f"{error}\n{HELP}")


def _flag_or_env(name: str, given: Mapping[str, object], environ: Mapping[str, str]) -> str | None:
    value = given[name]
    return value if isinstance(value, str) else environ.get(f"DISC_{name.upper()}") or None


def _build_settings(texts: Mapping[str, str | None]) -> DiscoverySettings:
    embedded_dir = texts["embedded"] or ""
    if embedded_dir and texts["etcd"]:
        raise _UsageError("set only one of --etcd and --embedded")
    if texts["client_url"] and not embedded_dir:
        raise _UsageError("--client-url needs --embedded")
    host, port = _parse_address(texts["addr"] or DEFAULT_ADDR)
    prefix = texts["host"]
    if prefix is None:
        prefix = "" if embedded_dir else DEFAULT_HOST
    return DiscoverySettings(
        listen_host=host,
        listen_port=port,
        etcd="" if embedded_dir else _parse_base_url(with_scheme(texts["etcd"] or DEFAULT_ETCD)),
        host=_parse_base_url(prefix) if prefix else "",
        embedded_dir=embedded_dir,
        client_url=_parse_client_url(texts["client_url"] or ""),
        token_ttl_s=_parse_token_ttl_s(texts["token_ttl"] or "0"),
        new_per_minute=_parse_int_flag(
            "new-per-minute", texts["new_per_minute"], limits.NEW_TOKENS_PER_MINUTE, 0
        ),
        max_connections=_parse_int_flag(
            "max-connections", texts["max_connections"], limits.MAX_CONNECTIONS, 1
        ),
    )


def _parse_address(text: str) -> tuple[str, int]:
    try:
        host, port = split_host_port(text)
    except UrlError as error:
        raise _UsageError(str(error)) from None
    if not (port.isascii() and port.isdigit() and int(port) <= MAX_PORT):
        raise _UsageError(f"address {text}: invalid port")
    return host, int(port)


def _parse_base_url(url: str) -> str:
    """Check that a URL has only a scheme and a host, and strip its trailing slash."""
    try:
        check_url_syntax(url)
        parts = urlsplit(url)
    except ValueError as error:
        raise _UsageError(f"Invalid url given: {error}") from None
    if not parts.netloc:
        raise _UsageError("Expected hostname (none given)")
    if parts.path not in ("", "/"):
        raise _UsageError(f"Expected url without path ({parts.path})")
    if parts.query:
        raise _UsageError(f"Expected url without query (?{parts.query})")
    if parts.fragment:
        raise _UsageError(f"Expected url without fragment ({parts.fragment})")
    if parts.scheme not in ("http", "https"):
        raise _UsageError(f"Invalid url given: the scheme must be http or https: {url}")
    return url.rstrip("/")


def _parse_client_url(text: str) -> str:
    try:
        url = normalize_url(text) if text else ""
    except UrlError as error:
        raise _UsageError(f"Invalid url given: {error}") from None
    if url.startswith("https:"):
        raise _UsageError("--client-url: an embedded member serves http only")
    return url


def _parse_token_ttl_s(text: str) -> int:
    try:
        return parse_whole(text)
    except ValueError as error:
        raise _UsageError(f'invalid argument "{text}" for "--token-ttl": {error}') from None


def _parse_int_flag(name: str, text: str | None, default: int, minimum: int) -> int:
    if text is None:
        return default
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text) >= minimum):
        raise _UsageError(
            f'invalid argument "{text}" for "--{name}": must be an integer of at least {minimum}'
        )
    return int(text)
