"""Silent machines, and how long the engine leaves their units there: they may come back.

A machine whose key has expired may be dead, or cut off with all its units running. `--move-after`
says how long its units wait before they start elsewhere. With `--max-lost` they stay if too many
machines fall silent together: then the network or the store has failed. A machine that has left in
order is not silent.

While the store is away no machine can be heard. After that, machines have half a TTL to report,
whatever the settings. An outage may be too short to be told from a quiet store; the engine's own
machine notices each one in which a key can expire.

Pure: pictures and times in, absent machines out. Every engine keeps this current, so that a new
leader knows for how long a machine has been silent. Silence that an engine has not seen begin
counts from its first look.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Set

from kvraft.layers.fleet.model import SHORT_ID, Fleet


class LostMachines:
    """Silent machines. `ttl_s` is how long a machine has been silent when its key expires."""

    def __init__(
        self, ttl_s: float = 30.0, move_after_s: float = 0.0, max_lost_percent: int = 100
    ) -> None:
        self._ttl_s = ttl_s
        self._max_lost_percent = max_lost_percent
        self._wait_s = max(0.0, move_after_s - ttl_s)
        if max_lost_percent < 100:
            # Keys of machines that are cut off together expire within half a TTL of each other.
            self._wait_s = max(self._wait_s, ttl_s / 2)
        self._present: Set[str] = frozenset()
        self._silent: dict[str, float] = {}  # machine -> when its key was gone
        self._earliest_s = 0.0  # until then all machines are waited for
        self._given_up: set[str] = set()

    def look(
        self, fleet: Fleet, departed: Set[str], now_s: float, steady_s: float = math.inf
    ) -> frozenset[str]:
        """The machines that are away, and keep their units for now.

        `steady_s` tells for how long all machines could be heard.
        """
        self._earliest_s = now_s + self._ttl_s / 2 - steady_s
        with_units = {unit.target for unit in fleet.units.values() if unit.target}
        gone = (self._present | self._silent.keys() | with_units) - fleet.machines.keys() - departed
        self._given_up &= with_units - fleet.machines.keys()
        self._present = fleet.machines.keys()
        self._silent = {
            name: self._silent.get(name, now_s) for name in sorted(gone - self._given_up)
        }
        if not self._too_many():
            due = {name for name, since_s in self._silent.items() if self._due_s(since_s) <= now_s}
            self._given_up |= due
            for name in due:
                del self._silent[name]
        return frozenset(self._silent)

    def log_lines(self, fleet: Fleet, now_s: float) -> dict[str, str]:
        """A line for the log about each absent machine that has units."""
        units = Counter(unit.target for unit in fleet.units.values())
        return {
            name: f"{name[:SHORT_ID]} silent for {now_s - since_s + self._ttl_s:.0f}s, "
            + self._prospect(units[name], self._due_s(since_s) - now_s)
            for name, since_s in self._silent.items()
            if units[name]
        }

    def _prospect(self, units: int, left_s: float) -> str:
        what = "1 unit" if units == 1 else f"{units} units"
        if self._too_many():
            lost, all_of_them = len(self._silent), len(self._silent) + len(self._present)
            return f"{what} stay{'s' * (units == 1)}: {lost} of {all_of_them} machines are silent"
        return f"{what} move{'s' * (units == 1)} in {left_s:.0f}s"

    def _due_s(self, since_s: float) -> float:
        return max(since_s + self._wait_s, self._earliest_s)

    def _too_many(self) -> bool:
        lost = len(self._silent)
        return lost * 100 > self._max_lost_percent * (lost + len(self._present))
