"""Validates a machine's finished `kvraft.env` with the server's own parser."""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from kvraft.layers.fleet.process.command_line import read_environment_file
from kvraft.lib.net.urls import parse_address
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.certificates import proxy_peer_urls
from kvraft.tools.init.contents import MEMBERS_CA

# The server starts despite these warnings, because a variable may be meant for another program.
_DROPPED: Final = re.compile(r"ignoring|unrecognized|couldn't parse")


class Problem(NamedTuple):
    """An error prevents the file from being written; any other problem is a warning."""

    text: str
    is_error: bool = True


def problems(data: bytes, *, is_proxy: bool, old_hosts: Collection[str]) -> Iterator[Problem]:
    """Yield what is wrong with the settings. The machine no longer has the `old_hosts`."""
    variables = read_environment_file(data.decode(errors="replace"))
    # The unit sets the data directory, and a configuration file exists only on the machine.
    variables = {"ETCD_DATA_DIR": "/var/lib/kvraft"} | variables | {"ETCD_CONFIG_FILE": ""}
    found = server_settings.parse([], {name: text for name, text in variables.items() if text})
    for line in found.lines:
        if line.level >= logging.WARNING:
            is_error = line.level > logging.WARNING or bool(_DROPPED.search(line.text))
            yield Problem(line.text, is_error)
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
