"""What simulated members and observers share: incarnations, pauses and the delivery of inputs."""

from collections.abc import Callable
from functools import partial

lazy from jepsen_like.sim.cluster import Cluster
lazy from kvraft.core.replica.retention import SlowReceiver


class Process:
    """A process that can be paused, killed and restarted. No input reaches a later incarnation."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.number = number  # its id
        self.incarnation = 0  # how often it has been started
        self.up = False
        self.paused = False
        self.fed_frames = self.fed_bytes = 0  # sent to the observers that follow it
        self.received_snapshots = 0  # completely, by all incarnations
        self._waiting: list[Callable[[], None]] = []

    def is_running(self, incarnation: int) -> bool:
        return self.up and self.incarnation == incarnation

    def deliver(self, incarnation: int, action: Callable[[], None]) -> None:
        """Process an input, unless this incarnation has ended."""
        if incarnation != self.incarnation or not self.up:
            return
        if self.paused:
            self.defer(partial(self.deliver, incarnation, action))
        else:
            self._process(action)

    def _process(self, action: Callable[[], None]) -> None:
        action()

    def deliver_after(self, delay_ns: int, action: Callable[[], None]) -> None:
        """Deliver an input to the current incarnation after a delay."""
        self.world.after(delay_ns, partial(self.deliver, self.incarnation, action))

    def _call_soon(self, action: Callable[[], None]) -> None:
        self.deliver_after(0, action)

    def count_slow_receiver(self, receiver: SlowReceiver) -> None:
        kind = "observer" if receiver.member is None else "member"
        what = "dropped at the retention limit" if receiver.dropped else "reported as growing"
        self.world.fault(f"{kind} backlog {what}", self.number)

    def pause(self) -> None:
        """Stop scheduling the process; inputs wait in its sockets."""
        self.paused = True

    def resume(self) -> None:
        """Schedule the process again, starting with the inputs that have waited."""
        self.paused = False
        waiting, self._waiting = self._waiting, []
        for action in waiting:
            action()

    def defer(self, action: Callable[[], None]) -> None:
        """Run `action` when the paused process is resumed."""
        self._waiting.append(action)
