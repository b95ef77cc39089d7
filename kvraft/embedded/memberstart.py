"""Opens the data of an embedded member, or makes those of one that creates or joins a cluster.

Members of one process know each other, so this is short. Members that reach each other by sockets
start as servers do (`start/initialstate.py`). All calls here block as long as the disk does.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from kvraft.core.raft.entry import NO_STATE
from kvraft.core.storage import Identity, Recovered, Storage
from kvraft.core.storage.startcounter import next_start
from kvraft.lib.files import make_dirs
from kvraft.lib.program.logs import logger
from kvraft.server.bootstrap import replica_builder
from kvraft.server.bootstrap.initial_state import OpenedMember, restore

if TYPE_CHECKING:
    from kvraft.core.raft.entry import Entry, HardState
    from kvraft.core.replica.outcomes import MemberInfo
    from kvraft.core.storage import Files

_log = logger("etcdserver")


class InitialData(NamedTuple):
    """The first data of a member that has none."""

    identity: Identity
    entries: list[Entry]
    hard_state: HardState
    founders: tuple[int, ...] = ()
    known_members: tuple[MemberInfo, ...] = ()


def bootstrap_data(urls: Mapping[str, Sequence[str]], token: str, name: str) -> InitialData:
    """For one of the members that create a cluster: the same arguments make the same log."""
    founding = replica_builder.new_cluster(urls, token, name)
    entries, hard_state = replica_builder.initial_entries(founding.members)
    founders = tuple(member.id for member in founding.members)
    return InitialData(founding.identity, entries, hard_state, founders)


def join_data(identity: Identity, members: Sequence[MemberInfo]) -> InitialData:
    """For a member that was added to a running cluster: the leader fills its log."""
    return InitialData(identity, [], NO_STATE, known_members=tuple(members))


def open_storage(
    files: Files, data_dir: str, initial: InitialData, segment_bytes: int
) -> OpenedMember:
    """Open the data, or create them. Raises StorageError; Locked if they are in use."""
    if Storage.exists(files, data_dir):
        storage, recovered = Storage.open(files, data_dir, segment_bytes=segment_bytes)
        return _opened(files, data_dir, storage, recovered, (), initial.known_members)
    make_dirs(files, data_dir)
    identity, entries, state, founders, known_members = initial
    storage = Storage.create(files, data_dir, identity, entries, state, segment_bytes=segment_bytes)
    recovered = Recovered(identity, state, None, entries, [])
    return _opened(files, data_dir, storage, recovered, founders, known_members)


def reopen_storage(files: Files, data_dir: str) -> OpenedMember | None:
    """Open the data; None if there are none, or if the member never heard from the others.

    For members that reach the others by sockets, and then ask them. Raises as `open_storage`.
    """
    if not Storage.exists(files, data_dir):
        return None
    storage, recovered = Storage.open(files, data_dir)
    if recovered.snapshot is None and not recovered.entries:
        storage.close()
        return None
    return _opened(files, data_dir, storage, recovered, (), ())


def _opened(
    files: Files,
    data_dir: str,
    storage: Storage,
    recovered: Recovered,
    founders: tuple[int, ...],
    known_members: tuple[MemberInfo, ...],
) -> OpenedMember:
    for remark in storage.remarks:
        _log.warning("%s", remark)
    try:
        store = restore(storage, recovered)
        start = next_start(files, data_dir, int(time.time()))
    except BaseException:
        storage.close()
        raise
    return OpenedMember(storage, recovered, store, start, founders, known_members)
