"""All changes to units and to the metadata of machines, as the registry's other writers make them.

A unit has three keys, written in an order in which no reader sees half of it: its content, which
never changes; the object, which names the content; the wanted state. There are no transactions, so
the last two are written only if they have not changed since they were read. If two clients submit
one name at once, one comes after the other, and all of the later unit stays.

A delete, too, names the version that was read: a late request does nothing to what was written
since. A content is written anew for each unit that is to have it, so that no engine removes it as
unused in between.

Every change returns the store's index of its last write, or of the write that it found done: a
caller that waits for it (`LiveFleet.wait_for_index`) sees its own change. A call that raised
OutcomeUnknown may be repeated.
"""

from __future__ import annotations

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

WRITE_TRIES: Final = 20  # of a unit that others change, too; each lost one means that another won
MAX_CONCURRENT_WRITES: Final = (
    16  # heartbeats that one machine writes together: a small part of a store
)


class UnknownUnit(CallerError):
    """There is no unit of this name."""


class WriteConflict(KvraftError):
    """Others have changed the unit each time; perhaps it has the new content already."""


class _Job(NamedTuple):
    """The keys of one unit as they were read together."""

    object: KeyNode | None = None
    desired: KeyNode | None = None
    target: KeyNode | None = None

    @property
    def last_index(self) -> int:
        return max(node.modified_index for node in self if node is not None)


class Registry:
    """Writes below one prefix of the store; raises ClientError if the store does."""

    def __init__(self, store: KeyOperations, keys: records.Keys) -> None:
        self._store = store
        self._keys = keys

    async def submit(self, name: str, file: UnitFile, desired: DesiredState) -> int:
        """Make a unit known, or give one that is known another content. Raises Overtaken.

        Whether the name and the content are fit for a unit has been checked before.
        """
        return await self._write_unit(name, desired, file)

    async def set_desired_state(self, name: str, desired: DesiredState) -> int:
        """Change the wanted state of a unit. Raises UnknownUnit, Overtaken."""
        return await self._write_unit(name, desired, None)

    async def destroy(self, name: str) -> int:
        """Forget a unit as it is now. Raises UnknownUnit, Overtaken.

        Its content stays for a while, as others may have it, too.
        """
        job = await self._read(name)
        if job.object is None:
            raise UnknownUnit(f"there is no unit {name}")
        try:
            index = await self._delete(job.object)
        except KeyNotFound:
            raise UnknownUnit(f"there is no unit {name}") from None
        except CompareFailed:
            raise WriteConflict(f"somebody else has just changed {name}; try again") from None
        with suppress(ClientError):  # what is left is no unit, see `_remove_leftovers`
            index = max(index, await self._remove_leftovers(job))
            await self._store.delete_dir(self._keys.job(name))
        return index

    async def remove_content(self, file_hash: str, version: int) -> None:
        """Remove a content that no unit has, unless it has been written again."""
        with suppress(KeyNotFound, CompareFailed):
            await self._store.compare_and_delete(self._keys.content(file_hash), prev_index=version)

    async def assign_id(self) -> int:
        """Give the registry an id, by which machines know it again."""
        done = await self._store.set(self._keys.registry, secrets.token_hex(_ID_BYTES))
        return done.node.modified_index

    async def schedule(self, name: str, machine: str) -> int:
        """Give a unit to a machine. Raises KeyExists if it has one."""
        made = await self._store.create(self._keys.job(name, "target"), machine)
        return made.node.modified_index

    async def unschedule(self, name: str, machine: str) -> int:
        """Take a unit from a machine; 0 if it has none. Raises CompareFailed if it has another."""
        try:
            gone = await self._store.compare_and_delete(
                self._keys.job(name, "target"), prev_value=machine
            )
        except KeyNotFound:
            return 0
        return gone.node.modified_index

    async def set_metadata(self, machine: str, name: str, value: str | None) -> int:
        """Change a machine's metadata while it runs; None for what it is no longer to have.

        That overrides the machine's own configuration, also while the machine is away.
        """
        done = await self._store.set(self._keys.metadata(machine, name), value or "")
        return done.node.modified_index

    async def tail(self, name: str) -> str | None:
        """The last lines that a unit had put out when it failed; None if none are kept."""
        try:
            return (await self._store.get(self._keys.tail(name))).node.value
        except KeyNotFound:
            return None

    # --- one unit -------------------------------------------------------------------------------

    async def _write_unit(self, name: str, desired: DesiredState, file: UnitFile | None) -> int:
        """Write content and object if a file is given, then the wanted state."""
        content = None if file is None else records.write_job(name, file.hash)
        begun = False
        for _ in range(WRITE_TRIES):
            try:
                job = await self._read(name)
                there = job.object is not None and content in (None, job.object.value)
                if there and file is not None:
                    with suppress(KeyExists):  # somebody may have removed it by hand
                        await self._store.create(*self._content(file))
                if there and job.desired is not None and job.desired.value == desired:
                    return job.last_index
                if not there:
                    if file is None or content is None:
                        raise UnknownUnit(f"there is no unit {name}")
                    if job.object is None:
                        await self._remove_leftovers(job)
                        job = _Job()
                    await self._store.set(*self._content(file))
                    await self._write(name, "object", content, job.object)
                    begun = True
                return await self._write(name, "target-state", desired, job.desired)
            except (CompareFailed, KeyExists, KeyNotFound):
                continue  # somebody else has written: both have to be done again
            except (DidNotHappen, ReadFailed) as error:
                if begun:
                    raise OutcomeUnknown(f"{name} is written only in part: {error}") from error
                raise
        raise WriteConflict(f"others keep changing {name}; try again")

    def _content(self, file: UnitFile) -> tuple[str, str]:
        return self._keys.content(file.hash), records.write_content(file)

    async def _read(self, name: str) -> _Job:
        try:
            result = await self._store.get(self._keys.job(name), quorum=True)
        except KeyNotFound:
            return _Job()
        found = {node.key: node for node in result.node.nodes}
        return _Job(*(found.get(self._keys.job(name, part)) for part in _PARTS))

    async def _remove_leftovers(self, job: _Job) -> int:
        """Remove what is left of a destroyed unit: the next of its name must not inherit it."""
        leftovers = [node for node in (job.desired, job.target) if node is not None]
        return max([await self._delete(node) for node in leftovers], default=0)

    async def _delete(self, node: KeyNode) -> int:
        gone = await self._store.compare_and_delete(node.key, prev_index=node.modified_index)
        return gone.node.modified_index

    async def _write(self, name: str, part: str, value: str, before: KeyNode | None) -> int:
        """Write one key of a unit, unless it has changed since it was read."""
        if before is None:
            done = await self._store.create(self._keys.job(name, part), value)
        else:
            done = await self._store.compare_and_swap(
                before.key, value, prev_index=before.modified_index
            )
        return done.node.modified_index


_PARTS = ("object", "target-state", "target")
_ID_BYTES = 8
