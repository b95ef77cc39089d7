"""Writes a store in the format of `etcdctl snapshot save`, for `kvraft backup --format etcd`."""

import time
from collections.abc import Callable
from contextlib import closing

from kvraft.core.storage.etcd_snapshot import EtcdSnapshot
from kvraft.server.api.backup import has_v2_users
lazy from kvraft.core.storage.backups import BackupInfo
lazy from kvraft.core.store.store import Store
lazy from kvraft.lib.output_file import OutputFile


def export(
    store: Store,
    info: BackupInfo,
    output: OutputFile,
    progress: Callable[[str], None],
    omitted: str = "",
) -> None:
    """Write the file. `omitted` says what the store lacks. Raises OutputError."""
    # The header of a .snap file has neither.
    created_unix_s = info.created_unix_s or int(time.time())
    info = info._replace(etcd_index=store.index, created_unix_s=created_unix_s)
    with output.open() as write, closing(EtcdSnapshot(info, store.snapshot(), omitted)) as snapshot:
        for _ in snapshot.prepare():
            progress("sorting the keys")
        total_bytes = snapshot.remaining_bytes
        for blob in snapshot.blobs():
            write(blob)
            written_bytes = total_bytes - snapshot.remaining_bytes
            progress(f"writing: {written_bytes >> 20} of {total_bytes >> 20} MiB")


def describe_limits(store: Store) -> list[str]:
    """Return notes on what etcd will not serve from the file of this store."""
    parts = {
        "the v2 keys": bool(store.root.children),
        "the v2 users and roles": has_v2_users(store),
        "the application's state machine": store.app_state_parts is not None,
    }
    notes = []
    if lost := [name for name, exists in parts.items() if exists]:
        notes.append(
            f"etcd will not serve {', nor '.join(lost)}; only kvraft restore reads all of this file"
        )
    v3 = store.v3
    if v3 is None:
        return [*notes, "etcd would start with an empty store"]
    if v3.leases.by_id:
        notes.append("in etcd, leases restart at their full TTL")
    if v3.alarms:
        notes.append("in etcd too, the alarm NOSPACE rejects puts until etcdctl alarm disarm")
    return notes
