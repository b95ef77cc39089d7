"""Errors of a bootstrap by discovery or DNS, with their log lines.

    DiscoveryError        `lines` is exactly what is logged before the process exits with status 1
    +-- ClusterFull       other members hold all slots; the caller may become a proxy instead
    +-- DuplicateId       these peer URLs are already registered under this token
    +-- DiscoveryFailed   any other failure; see `text`
    +-- SrvFailed         the SRV records do not form a cluster that includes this member

The messages and levels are etcd 2.3's.
"""

import logging
from collections.abc import Iterable
from typing import Final

from kvraft.errors import KvraftError
from kvraft.lib.program.logs import LogLine

CLUSTER_FULL: Final = "discovery: cluster is full"


class DiscoveryError(KvraftError):
    """The initial members of the cluster could not be determined."""

    def __init__(self, text: str, lines: Iterable[LogLine]) -> None:
        super().__init__(text)
        self.text = text
        self.lines = tuple(lines)


class ClusterFull(DiscoveryError):
    """Other members hold all slots of the token."""

    def __init__(self, url: str) -> None:
        super().__init__(CLUSTER_FULL, join_failure_lines(url, CLUSTER_FULL))


class DuplicateId(DiscoveryError):
    """A member with the same peer URLs has registered under this token."""

    def __init__(self, url: str, name: str, data_dir: str) -> None:
        text = f'member "{name}" has previously registered with discovery service token ({url}).'
        dirs = f"given data dir ({data_dir})."
        super().__init__(
            text,
            (
                _error(text),
                _error(f"But etcd could not find valid cluster configuration in the {dirs}"),
                _info("Please check the given data dir path if the previous bootstrap succeeded"),
                _info("or use a new discovery token if the previous bootstrap failed."),
            ),
        )


class DiscoveryFailed(DiscoveryError):
    """The service is unusable, or its data does not describe a cluster."""


class SrvFailed(DiscoveryError):
    """The SRV records describe no cluster that includes this member."""

    def __init__(self, text: str, before: Iterable[LogLine] = ()) -> None:
        last = LogLine(logging.CRITICAL, "etcdmain", f"error setting up initial cluster: {text}")
        super().__init__(text, (*before, last))


def failed_to_join(url: str, text: str) -> DiscoveryFailed:
    """Build the usual error of a failed join, with the reason and the advice."""
    return DiscoveryFailed(text, join_failure_lines(url, text))


def fatal(text: str) -> DiscoveryFailed:
    """Build an error with a single log line."""
    return DiscoveryFailed(text, (LogLine(logging.CRITICAL, "etcdmain", text),))


def duplicate_name(url: str) -> DiscoveryFailed:
    """Build the error for two registrations with the same member name."""
    text = f"member with duplicated name has registered with discovery service token({url})."
    advice = "please do not reuse the discovery token and generate a new one to bootstrap the"
    return DiscoveryFailed(
        text,
        (
            _error(text),
            _error("please check (cURL) the discovery token for more information."),
            _error(f"{advice} cluster."),
        ),
    )


def join_failure_lines(url: str, text: str) -> tuple[LogLine, ...]:
    """Return the log lines of a failed attempt to join by a token."""
    return (
        _error(f"failed to join discovery cluster ({text})"),
        _info(f"discovery token {url} was used, but failed to bootstrap the cluster."),
        _info("please generate a new discovery token and try to bootstrap again."),
    )


def _error(text: str) -> LogLine:
    return LogLine(logging.ERROR, "etcdmain", text)


def _info(text: str) -> LogLine:
    return LogLine(logging.INFO, "etcdmain", text)
