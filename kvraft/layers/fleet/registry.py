"""All writes of units and machine metadata, compatible with the registry's other writers.

A unit has three keys, written in an order that never exposes half a unit: its immutable content,
the object that refers to the content, and the desired state. There are no transactions, so the last
two are written with compare-and-swap. Concurrent submissions of one name are serialized, and the
later one wins entirely.

Deletes also compare the version that was read, so a late request cannot affect newer writes. The
content is rewritten for each unit that uses it, so that no engine removes it as unused in between.

Every change returns the store's index of its last write, or of the write that it found already
done: a caller that waits for it (`RegistryCache.wait_for_index`) reads its own write. A call that
raised OutcomeUnknown may be retried.
"""

import secrets
from contextlib import suppress
from typing import Final, NamedTuple

from kvraft.client.errors import (
    ClientError,
    CompareFailed,
    DidNotHappen,
    KeyExists,
    KeyNotFound,
    OutcomeUnknown,
    ReadFailed,
)
from kvraft.client.model import KeyNode
from kvraft.client.operations import KeyOperations
from kvraft.errors import CallerError, KvraftError
from kvraft.layers.fleet import records
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.unit_file import UnitFile

# The limit on attempts to write one unit under contention. Each failed attempt means that another
# client's write succeeded.
MAX_WRITE_ATTEMPTS: Final = 20
# The engine and the heartbeats each limit their concurrent writes to this number, so that one
# machine takes only a small part of the store's capacity.
MAX_CONCURRENT_WRITES: Final = 16


class UnknownUnit(CallerError):
    """There is no unit of this name."""


class WriteConflict(KvraftError):
    """Concurrent writers kept changing the unit; it may have the new content already."""


class _Job(NamedTuple):
    """The keys of one unit as they were read together."""

    object: KeyNode | None = None
    desired: KeyNode | None = None
    target: KeyNode | None = None
    once: KeyNode | None = None

    @property
    def last_index(self) -> int:
        return max(node.modified_index for node in self if node is not None)


class Registry:
    """Writes under one key prefix; propagates the store's ClientError."""

    def __init__(self, store: KeyOperations, keys: records.KeyLayout) -> None:
        self._store = store
        self._keys = keys

    async def submit(self, name: str, file: UnitFile, desired: DesiredState) -> int:
        """Create a unit, or replace its content. Raises WriteConflict.

        The caller has validated the name and the content.
        """
        return await self._write_unit(name, desired, file)

    async def set_desired_state(self, name: str, desired: DesiredState) -> int:
        """Change the desired state of a unit. Raises UnknownUnit, WriteConflict."""
        return await self._write_unit(name, desired, None)

    async def launch_once(self, name: str) -> int:
        """Leave a launched unit as it is, but keep it from starting again after a move or reboot.

        The record names the version of the desired state. So a later change voids it, even if the
        writer knows nothing of it.
        """
        job = await self._read_job(name)
        if job.desired is None or job.desired.value != DesiredState.LAUNCHED:
            return 0
        result = await self._store.set(
            self._keys.job(name, "once"), str(job.desired.modified_index)
        )
        return result.node.modified_index

    async def end_launch(self, name: str, version: int) -> None:
        """Make a unit `loaded`, unless its desired state has changed since this version."""
        with suppress(KeyNotFound, CompareFailed):
            key = self._keys.job(name, "target-state")
            await self._store.compare_and_swap(key, DesiredState.LOADED, prev_index=version)

    async def destroy(self, name: str) -> int:
        """Remove the current version of a unit. Raises UnknownUnit, WriteConflict.

        Its content stays for a while, since other units may share it.
        """
        job = await self._read_job(name)
        if job.object is None:
            raise UnknownUnit(f"unit {name} does not exist")
        try:
            index = await self._delete(job.object)
        except KeyNotFound:
            raise UnknownUnit(f"unit {name} does not exist") from None
        except CompareFailed:
            raise WriteConflict(f"another client has just changed {name}; try again") from None
        # The unit is destroyed even if this cleanup fails. The next submission of the same name
        # removes the leftover keys.
        with suppress(ClientError):
            index = max(index, await self._remove_leftovers(job))
            await self._store.delete_dir(self._keys.job(name))
        return index

    async def remove_content(self, file_hash: str, version: int) -> None:
        """Remove a content that no unit has, unless it has been written again."""
        with suppress(KeyNotFound, CompareFailed):
            await self._store.compare_and_delete(self._keys.content(file_hash), prev_index=version)

    async def assign_id(self, origin: str = "") -> int:
        """Give the registry a new ID, by which machines recognize it; see `RegistryView.origin`."""
        prefix = f"{origin}-" if origin else ""
        result = await self._store.set(self._keys.registry, prefix + secrets.token_hex(_ID_BYTES))
        return result.node.modified_index

    async def schedule(self, name: str, machine: str) -> int:
        """Assign a unit to a machine. Raises KeyExists if it has one."""
        result = await self._store.create(self._keys.job(name, "target"), machine)
        return result.node.modified_index

    async def unschedule(self, name: str, machine: str) -> int:
        """Unassign a unit; return 0 if it had no machine. Raises CompareFailed for another."""
        try:
            result = await self._store.compare_and_delete(
                self._keys.job(name, "target"), prev_value=machine
            )
        except KeyNotFound:
            return 0
        return result.node.modified_index

    async def set_metadata(self, machine: str, name: str, value: str | None) -> int:
        """Change a machine's metadata at run time; None removes the key.

        This overrides the machine's own configuration, also while the machine is offline.
        """
        result = await self._store.set(self._keys.metadata(machine, name), value or "")
        return result.node.modified_index

    async def tail(self, name: str) -> str | None:
        """Return the last log lines of a failed unit; None if none are stored."""
        try:
            return (await self._store.get(self._keys.tail(name))).node.value
        except KeyNotFound:
            return None

    # --- one unit -------------------------------------------------------------------------------

    async def _write_unit(self, name: str, desired: DesiredState, file: UnitFile | None) -> int:
        """Write the content and the object if a file is given, then the desired state."""
        content = None if file is None else records.encode_job(name, file.hash)
        partly_written = False
        for _ in range(MAX_WRITE_ATTEMPTS):
            try:
                job = await self._read_job(name)
                is_current = job.object is not None and content in (None, job.object.value)
                if is_current and file is not None:
                    # Recreate the content in case an operator has deleted it.
                    with suppress(KeyExists):
                        await self._store.create(*self._content_entry(file))
                if is_current and job.desired is not None and job.desired.value == desired:
                    return job.last_index
                if not is_current:
                    if file is None or content is None:
                        raise UnknownUnit(f"unit {name} does not exist")
                    if job.object is None:
                        await self._remove_leftovers(job)
                        job = _Job()
                    await self._store.set(*self._content_entry(file))
                    await self._write(name, "object", content, job.object)
                    partly_written = True
                return await self._write(name, "target-state", desired, job.desired)
            except CompareFailed, KeyExists, KeyNotFound:
                continue  # another client has written: redo both writes
            except (DidNotHappen, ReadFailed) as error:
                if partly_written:
                    raise OutcomeUnknown(f"{name} was only partly written: {error}") from error
                raise
        raise WriteConflict(f"other clients keep changing {name}; try again")

    def _content_entry(self, file: UnitFile) -> tuple[str, str]:
        return self._keys.content(file.hash), records.encode_content(file)

    async def _read_job(self, name: str) -> _Job:
        try:
            result = await self._store.get(self._keys.job(name), quorum=True)
        except KeyNotFound:
            return _Job()
        found = {node.key: node for node in result.node.nodes}
        return _Job(*(found.get(self._keys.job(name, part)) for part in _JOB_KEYS))

    async def _remove_leftovers(self, job: _Job) -> int:
        """Remove what is left of a destroyed unit: the next of its name must not inherit it."""
        leftovers = [node for node in (job.desired, job.target, job.once) if node is not None]
        return max([await self._delete(node) for node in leftovers], default=0)

    async def _delete(self, node: KeyNode) -> int:
        result = await self._store.compare_and_delete(node.key, prev_index=node.modified_index)
        return result.node.modified_index

    async def _write(self, name: str, part: str, value: str, before: KeyNode | None) -> int:
        """Write one key of a unit, unless it has changed since it was read."""
        if before is None:
            result = await self._store.create(self._keys.job(name, part), value)
        else:
            result = await self._store.compare_and_swap(
                before.key, value, prev_index=before.modified_index
            )
        return result.node.modified_index


_JOB_KEYS = ("object", "target-state", "target", "once")
_ID_BYTES = 8
