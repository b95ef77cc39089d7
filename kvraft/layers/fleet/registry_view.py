"""Builds the `Fleet` incrementally from the watch events of the registry.

    view = RegistryView(keys)
    async with store.watch(keys.root, recursive=True, initial=True) as changes:
        async for change in changes:
            view.apply(change)
            plan(view.fleet())

Pure. Only changed keys are parsed. Malformed records are skipped, with the reason in `skipped`.
Invariant: `fleet()` depends on the current keys, not on their history.
"""

from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvraft.client.model import Resync, WatchEvent
from kvraft.client.resumption import REMOVING
from kvraft.client.tree import Tree, is_within
from kvraft.errors import CallerError
from kvraft.layers.fleet import records, requirements
from kvraft.layers.fleet.model import (
    DESIRED_STATES,
    DesiredState,
    Fleet,
    Inventory,
    Machine,
    Unit,
    UnitState,
)
from kvraft.layers.fleet.unit_file import UnitFile

_DELETE_ACTIONS: Final = REMOVING - {"expire"}


class RegistryView:
    """Units, machines and states as the registry has them."""

    def __init__(self, keys: records.KeyLayout) -> None:
        self._keys = keys
        self._tree = Tree(keys.root)
        self._units: dict[str, Unit] = {}
        self._machines: dict[str, Machine] = {}
        self._states: dict[tuple[str, str], UnitState] = {}
        self._files: dict[str, UnitFile] = {}  # hash -> content
        # This maps the hash of a unit file to the units that use the file.
        self._units_by_hash: dict[str, set[str]] = defaultdict(set)
        self._hashes: dict[str, str] = {}  # unit -> hash
        self._unreadable_units: set[str] = set()  # units whose records are corrupt
        # `_metadata` holds the metadata that was set at run time, by machine.
        self._metadata: dict[str, dict[str, str]] = defaultdict(dict)
        self.departed: set[str] = set()
        """Machines that deleted their own key, as opposed to letting it expire."""
        self.was_reset = False
        """True if the registry was emptied or rolled back, and has had no new ID since."""
        # An ID that outlasts the deletion of all units is ignored, so that agents detect the loss.
        self._ignores_id = False
        self.skipped: dict[str, str] = {}
        """Keys with malformed records, with the reason."""

    @property
    def index(self) -> int:
        """The store's index up to which changes have been applied."""
        return self._tree.index

    @property
    def origin(self) -> str:
        """The registry's first ID, which is the prefix of its later IDs until it is emptied."""
        return self._registry_id().partition("-")[0]

    def inventory(self, machine: str) -> Inventory:
        """Return a machine's inventory; it is empty if it is from another registry or corrupt."""
        node = self._tree.files.get(self._keys.inventory(machine))
        if node is None:
            return Inventory(self.origin)
        with suppress(records.InvalidRecord):
            found = records.decode_inventory(node.value or "", node.modified_index)
            if found.origin == self.origin:
                return found
        return Inventory(self.origin, version=node.modified_index)

    def fleet(self) -> Fleet:
        """Return an immutable snapshot of the fleet.

        The states that a machine reported count only while it is registered: its own key expires
        soon after it is gone, but those keys live much longer.
        """
        lease = self._value(self._keys.lease)
        leader = "" if lease is None else records.decode_lease(lease)[0]
        return Fleet(
            self._units.copy(),
            self._machines.copy(),
            {key: state for key, state in self._states.items() if key[1] in self._machines},
            leader,
            self._registry_id(),
            self._value(self._keys.replaces) or "",
            frozenset(self._unreadable_units),
        )

    def is_acknowledged(self, machine: str, unit: str) -> bool:
        """True if a machine has reported a unit since the unit's desired state last changed."""
        report = self._tree.files.get(self._keys.state(unit, machine))
        desired = self._tree.files.get(self._keys.job(unit, "target-state"))
        return bool(report and desired and report.modified_index > desired.modified_index)

    def unused_contents(self) -> frozenset[tuple[str, int]]:
        """Return the contents that no unit uses, each with its version."""
        keys = {file_hash: self._keys.content(file_hash) for file_hash in self._files}
        return frozenset(
            (file_hash, self._tree.files[key].modified_index)
            for file_hash, key in keys.items()
            if not self._units_by_hash.get(file_hash)
        )

    def apply(self, change: WatchEvent | Resync) -> set[str]:
        """Apply a change; return the top-level directories that differ as a result.

        Most changes only refresh a TTL, which makes no difference.
        """
        is_reset = self.is_reset(change)
        before = self._tree.files.get(change.key) if isinstance(change, WatchEvent) else None
        machines: set[str] = set()
        units: set[str] = set()
        touched: set[str] = set()
        for key in self._tree.take(change):
            if before is not None and before.value == self._value(key):
                break
            top, _, rest = key[len(self._keys.root) + 1 :].partition("/")
            name, _, part = rest.partition("/")
            touched.add(top)
            if key == self._keys.registry:
                self.was_reset = self._ignores_id = False
            elif top == "unit":
                self._update_or_skip(key, self._update_content, name)
                units |= self._units_by_hash.get(name, set())
            elif top == "job":
                units.add(name)
            elif top == "machines":
                self._update_metadata(key, name, part)
                machines.add(name)
            elif top == "states":
                self._states.pop((name, part), None)
                self._update_or_skip(key, self._update_state, name, part)
        for name in units:
            self._update_unit(name)
        for name in machines:
            was_registered = name in self._machines
            self._machines.pop(name, None)
            self._update_or_skip(self._keys.machine(name), self._add_machine, name)
            if name in self._machines:
                self.departed.discard(name)
            elif (
                was_registered
                and not is_reset
                and isinstance(change, WatchEvent)
                and change.action in _DELETE_ACTIONS
            ):
                self.departed.add(name)
        if is_reset:
            self.was_reset, self._ignores_id = True, isinstance(change, WatchEvent)
        return touched

    def is_reset(self, change: WatchEvent | Resync) -> bool:
        """True if the registry was emptied or rolled back, not its units destroyed one by one."""
        if isinstance(change, Resync):
            return change.index < self._tree.index
        return change.action in REMOVING and is_within(f"{self._keys.root}/job", change.key)

    def _registry_id(self) -> str:
        return "" if self._ignores_id else self._value(self._keys.registry) or ""

    def _update_or_skip(self, key: str, update: Callable[..., None], *names: str) -> None:
        self.skipped.pop(key, None)
        try:
            update(key, *names)
        except CallerError as error:
            self.skipped[key] = str(error)

    def _value(self, key: str) -> str | None:
        node = self._tree.files.get(key)
        return None if node is None else node.value

    def _update_content(self, key: str, file_hash: str) -> None:
        self._files.pop(file_hash, None)
        if (text := self._value(key)) is not None:
            self._files[file_hash] = records.decode_content(text)

    def _update_state(self, key: str, unit: str, machine: str) -> None:
        if (text := self._value(key)) is not None:
            self._states[unit, machine] = records.decode_state(unit, text)._replace(machine=machine)

    def _update_metadata(self, key: str, machine: str, part: str) -> None:
        directory, _, name = part.partition("/")
        if directory != "metadata" or not name:
            return
        if (value := self._value(key)) is None:
            self._metadata[machine].pop(name, None)
        else:
            self._metadata[machine][name] = value

    def _add_machine(self, key: str, name: str) -> None:
        if (text := self._value(key)) is None:
            # The machine's key is gone. Its run-time metadata is kept in case the machine returns.
            return
        found = records.decode_machine(text)
        metadata = {**found.metadata, **self._metadata.get(name, {})}
        self._machines[name] = Machine(
            name,
            found.public_ip,
            {key: value for key, value in metadata.items() if value},
            found.capabilities,
            found.version,
            found.api_url,
        )

    def _update_unit(self, name: str) -> None:
        self._units.pop(name, None)
        if (before := self._hashes.pop(name, None)) is not None:
            self._units_by_hash[before].discard(name)
            if not self._units_by_hash[before]:
                del self._units_by_hash[before]
        key = self._keys.job(name, "object")
        self._update_or_skip(key, self._add_unit, name)
        (self._unreadable_units.add if key in self.skipped else self._unreadable_units.discard)(
            name
        )

    def _add_unit(self, key: str, name: str) -> None:
        if (text := self._value(key)) is None:
            return  # left over from a destroyed unit
        file_hash = self._hashes[name] = records.decode_job_hash(text)
        self._units_by_hash[file_hash].add(name)
        file = self._files.get(file_hash)
        if file is None:
            raise records.InvalidRecord(f"its content, unit/{file_hash}, is missing or corrupt")
        desired = self._tree.files.get(self._keys.job(name, "target-state"))
        version = 0 if desired is None else desired.modified_index
        self._units[name] = Unit(
            name,
            file,
            requirements.read(file, name),
            DesiredState.INACTIVE if desired is None else DESIRED_STATES.get(desired.value or ""),
            self._value(self._keys.job(name, "target")) or "",
            self._value(self._keys.job(name, "job-state")) or "",
            version if self._value(self._keys.job(name, "once")) == str(version) else 0,
        )
