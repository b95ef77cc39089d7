"""Distinguishes units that an operator has removed from units that the store has lost.

Both are missing from the registry, but a lost unit, an *orphan*, keeps running. That lasts until an
operator starts it again, or declares that this registry replaces the old one. There are two signs
of a loss, and neither compares the indices of two stores:

* The leading engine gives each registry an ID. After a deletion, in an empty store and in another
  cluster, the ID is missing or different.
* Each machine keeps an `Inventory` of its units in the registry. A destroyed unit stays in the
  inventory until it has stopped, whereas an older state of the store lacks the entry too.

A unit is *protected* once the inventory has listed it, or if it was loaded when the ID changed. An
orphan is a protected unit that the inventory does not list. For example, with one unit:

    event                           registry     inventory    protected    result
    an operator starts the unit     placed       -            no           it runs
    the inventory is written        placed       placed       yes          it runs
    an older backup is restored     -            -            yes          it runs as an orphan
    the operator submits it         submitted    -            yes          it runs as an orphan
    the inventory is written        submitted    submitted    yes          it runs as an orphan
    the operator starts it          placed       submitted    no           it runs
    the inventory is written        placed       placed       yes          it runs
    the operator destroys it        -            placed       yes          it stops
"""

import os
from collections.abc import Collection, Set
from contextlib import suppress

from kvraft.layers.fleet.model import NO_INVENTORY, DesiredState, Fleet, Inventory, Unit
from kvraft.lib.atomic_file import AtomicFile, FileError
from kvraft.lib.program.logs import logger

_log = logger("fleet")


class TrustedRegistry:
    """Finds the orphans of one machine.

    The registry's ID is saved at `path` for the next daemon; without a path it is kept in memory.
    """

    def __init__(self, path: str = "", replaces_key: str = "") -> None:
        self.protected: Set[str] = frozenset()
        """Units that the agent removes only if the inventory lists them."""
        self.next_inventory: Inventory | None = None
        """The inventory to write, with the version that it replaces."""
        self._path = path
        self._replaces_key = replaces_key
        self._trusted_id = self._last_id = _read_id(path)
        self._logged_orphans: frozenset[str] = frozenset()

    def orphans(
        self, fleet: Fleet, loaded: Collection[str], inventory: Inventory = NO_INVENTORY
    ) -> frozenset[str]:
        """Return the units that keep running although the registry has no placement for them.

        This is not a pure query: it updates `protected` and `next_inventory`, and may save the
        registry's ID. Call it once per reconciliation.
        """
        loaded = frozenset(loaded)
        # Until the version changes, a write that timed out can still replace this inventory.
        is_settled = self.next_inventory is None or self.next_inventory.version != inventory.version
        self._update_protected(fleet, loaded, inventory, is_settled)

        # An orphan that was submitted again, and is now missing, was destroyed by an operator.
        destroyed = inventory.submitted - fleet.units.keys()
        lost = frozenset(self.protected - inventory.placed - destroyed)

        # Nothing is lost on a new machine, or once an operator has accepted this registry.
        if not self._trusted_id or fleet.replaces == self._trusted_id:
            self.protected, lost = self.protected - lost, frozenset()
        self._log_orphans(lost)

        # The old ID stays while there are orphans, because the logged command names it.
        if fleet.registry and fleet.registry != self._trusted_id and not lost:
            self._trust(fleet.registry)

        wanted = inventory._replace(placed=loaded - lost, submitted=lost.intersection(fleet.units))
        needs_write = wanted != inventory or not is_settled
        self.next_inventory = wanted if fleet.registry and needs_write else None
        return lost

    def forget(self) -> None:
        """Trust whichever registry comes next, since this machine has no units left."""
        self._trusted_id = ""
        with suppress(OSError):
            os.unlink(self._path)

    def _update_protected(
        self, fleet: Fleet, loaded: frozenset[str], inventory: Inventory, is_settled: bool
    ) -> None:
        # Another registry may lack any of the loaded units.
        protected = self.protected if fleet.registry == self._last_id else loaded
        self._last_id = fleet.registry

        # A unit can be destroyed before its entry is written, and must stop then too.
        placed = {name for name in loaded if _is_placed(fleet.units.get(name))}
        awaiting_entry = placed - inventory.placed
        # A late write can drop an entry of an unsettled inventory, which would look like a loss.
        listed = inventory.placed if is_settled else frozenset()
        self.protected = loaded & ((protected - awaiting_entry) | listed)

    def _log_orphans(self, unknown: frozenset[str]) -> None:
        if not unknown <= self._logged_orphans:
            _log.error(
                "the registry is empty or was replaced; units that it does not list keep running "
                "(%s). Start these units again to keep them; to stop them on all machines: "
                "kvraftctl set %s %s",
                ", ".join(sorted(unknown)),
                self._replaces_key,
                self._trusted_id,
            )
        self._logged_orphans = unknown

    def _trust(self, registry: str) -> None:
        self._trusted_id = registry
        if not self._path:
            return
        try:
            os.makedirs(os.path.dirname(self._path), exist_ok=True)
            with AtomicFile(self._path) as staged:
                staged.fill(registry.encode(), None, None, None)
                staged.replace()
        except (FileError, OSError) as error:
            _log.warning("cannot save the registry ID: %s", error)


def _is_placed(unit: Unit | None) -> bool:
    """True if the unit is assigned to a machine; one still being submitted is not."""
    if unit is None or unit.desired is DesiredState.INACTIVE:
        return False
    return bool(unit.target or unit.needs.is_global)


def _read_id(path: str) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except OSError, ValueError:
        return ""  # a new machine
