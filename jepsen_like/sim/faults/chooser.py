"""`FaultChooser`: picks random targets for a fault, and executes or schedules its actions."""

from collections.abc import Callable
from functools import partial
from typing import Any
lazy import random

from jepsen_like.base import MILLISECOND_NS
lazy from jepsen_like.sim.cluster import Cluster
lazy from jepsen_like.sim.member import Member

DOWN_MS = (1, 20, 100, 500, 2000)  # restart delays of the supervisor
CHANCES = 1 << 32


class FaultChooser:
    def __init__(
        self, cluster: Cluster, act: Callable[[str, dict[str, Any]], None], rng: random.Random
    ) -> None:
        self.cluster = cluster
        self.rng = rng
        self._act = act
        self._world = cluster.world

    # --- choosing -----------------------------------------------------------------------

    def running(self) -> Member | None:
        running = self.cluster.running()
        return self.rng.choice(running) if running else None

    def leader_or_any(self) -> Member | None:
        """The leader every other time."""
        return self.cluster.leader() if self.rng.random() < 0.5 else self.running()

    def numbers(self) -> list[int]:
        """The numbers of all members, running or not."""
        return sorted(self.cluster.members)

    def majority(self) -> list[int]:
        """Just enough members that the others cannot commit."""
        numbers = self.numbers()
        return sorted(self.rng.sample(numbers, len(numbers) // 2 + 1))

    def down_ms(self) -> int:
        return self.rng.choice(DOWN_MS)

    def chance(self) -> int:
        """A random number, for the detail of this name (see `sim.faults`)."""
        return self.rng.randrange(CHANCES)

    # --- acting -------------------------------------------------------------------------

    def act(self, name: str, /, **details: Any) -> None:
        self._act(name, details)

    def later(self, delay_ms: int, name: str, /, **details: Any) -> None:
        """Schedule an action, usually the one that heals a fault."""
        self._world.plan(delay_ms * MILLISECOND_NS, partial(self._act, name, details))

    def when_writing(self, member: Member, name: str, /, **details: Any) -> None:
        """Execute an action during one of this member's disk writes, ten times out of eleven."""
        incarnation = member.incarnation

        def attempt(left: int) -> None:
            if self.cluster.frozen or not member.is_running(incarnation):
                return
            if left and not member.wal_queue.busy:
                self._world.plan(MILLISECOND_NS, lambda: attempt(left - 1))
            else:
                self.act(name, **details)

        attempt(300 if self.rng.random() < 10 / 11 else 0)
