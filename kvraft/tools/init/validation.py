"""Validates the lines of `local.env`, and a finished `kvraft.env` with the server's own parser.

A bad line that is already in the machine's previous `kvraft.env` is only a warning. The machine
runs with it, and it must not block a renewal or the response to a leaked key.
"""

import io
import logging
import re
import string
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from kvraft.layers.fleet.process.command_line import read_environment_file
from kvraft.lib.net.urls import parse_address
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.certificates import proxy_peer_urls
from kvraft.tools.init.contents import MEMBERS_CA, OWN_SETTINGS_HEADING

# The server starts despite these warnings, because a variable may be meant for another program.
_DROPPED: Final = re.compile(r"ignoring|unrecognized|couldn't parse")
_QUOTED: Final = re.compile(r"""(".*?"|'.*?')""")


class Problem(NamedTuple):
    """An error prevents the file from being written; any other problem is a warning."""

    text: str
    is_error: bool = True


def misread_lines(own: bytes, previous: bytes) -> Iterator[tuple[int, Problem]]:
    """Yield the number of each line of a `local.env` that systemd would misread, with the fix."""
    accepted = set(_lines(previous))
    for number, text in enumerate(_lines(own), 1):
        is_new = text not in accepted
        if found := re.match(r"Environment(File)?\s*=", text):
            fix = f"{found[0]} works only in a systemd unit; write one NAME=VALUE on each line"
            yield number, Problem(fix, is_new)
        elif not _is_one_setting_or_comment(text):
            fix = (
                "write either one NAME=VALUE or one comment on each line, in UTF-8, without export "
                "or a final backslash, and close each quote"
            )
            yield number, Problem(fix, is_new)


def _lines(data: bytes) -> list[str]:
    file = io.TextIOWrapper(io.BytesIO(data), "utf-8-sig", "surrogateescape")
    return [line.strip(string.whitespace) for line in file]


def _is_one_setting_or_comment(line: str) -> bool:
    """Whether systemd reads a line as it appears, and leaves the next line intact."""
    variables = read_environment_file(f"{line}\n_NEXT=")
    if variables.pop("_NEXT", None) is None or "\0" in line:
        return False
    if not line or line.startswith(("#", ";")):
        return True
    # systemd drops the whole file if a value is not UTF-8, and makes a comment part of the value.
    line = line.expandtabs()
    return bool(variables) and line.isprintable() and " #" not in _QUOTED.sub("_", line)


def _variables(data: bytes) -> dict[str, str]:
    return read_environment_file(data.decode("utf-8-sig", "replace"))


def _parse(data: bytes) -> server_settings.ServerSettings | server_settings.Exit:
    # The unit sets the data directory, and a configuration file exists only on the machine.
    variables = {"ETCD_DATA_DIR": "/var/lib/kvraft"} | _variables(data) | {"ETCD_CONFIG_FILE": ""}
    return server_settings.parse([], {name: text for name, text in variables.items() if text})


def problems(
    data: bytes, previous: bytes, *, is_proxy: bool, old_hosts: Collection[str]
) -> Iterator[Problem]:
    """Yield what is wrong with the settings. The machine no longer has the `old_hosts`."""
    found, own = _parse(data), _variables(data.partition(OWN_SETTINGS_HEADING)[2])
    changed = {name for name, _ in own.items() - _variables(previous).items()}
    known = _parse(previous).lines
    if changed:
        # The parser stops at a fatal error, which could hide an error in a changed setting.
        known = tuple(line for line in known if line.level <= logging.WARNING)
    for line in found.lines:
        if line.level >= logging.WARNING:
            is_error = line.level > logging.WARNING or bool(_DROPPED.search(line.text))
            is_known = line in known and changed.isdisjoint(re.findall(r"\w+", line.text))
            yield Problem(line.text, is_error and not is_known)
    if isinstance(found, server_settings.Exit):
        return
    # A proxy's file also has the clients' CA, with which it verifies the members' client ports.
    if is_proxy and proxy_peer_urls(found) and found.peer_tls.trusted_ca_file == MEMBERS_CA:
        yield Problem(
            "an observer's peer port would give all keys to any application with a certificate; "
            "set ETCD_LISTEN_PEER_URLS only for members"
        )
    listen_urls = (*found.listen_peer_urls, *found.listen_client_urls, *found.listen_metrics_urls)
    for url in (*listen_urls, *found.advertise_client_urls):
        if parse_address(url).host in old_hosts:
            yield Problem(f"{url} has the old address; if the machine keeps it, add it with --san")
