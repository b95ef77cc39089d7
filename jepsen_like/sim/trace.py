"""Records everything that happens in a run, for `replay`.

The recorder draws no random numbers, schedules nothing and changes nothing, so a run has the same
fingerprint with and without it. Frames are kept as the immutable objects that production created.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

lazy from jepsen_like.sim.world import World


@dataclass(slots=True, eq=False)
class Frame:
    number: int
    at_ns: int
    sender: int
    to: int
    content: object
    # This is the receiver's incarnation at the time when the frame was sent.
    incarnation: int
    arrived_ns: list[int] = field(default_factory=list)
    lost_ns: int = -1
    why: str = ""  # why it was lost


class State(NamedTuple):
    """A member from this moment on. Role `down`: its process does not run."""

    at_ns: int
    member: int
    incarnation: int
    role: str
    term: int
    commit: int
    applied: int
    last: int
    first: int


class Event(NamedTuple):
    """An instant: start, end, pause, resume, fault or note. `member` is 0 if it has none."""

    at_ns: int
    kind: str
    member: int
    parts: tuple[object, ...]


DOWN = "down"


class Recorder:
    """Stores a run's frames, states and events in time order; the run's length limits its size."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.frames: list[Frame] = []
        self.states: list[State] = []
        self.events: list[Event] = []
        self._latest: dict[int, State] = {}

    def sent(self, sender: int, to: int, frame: object) -> int:
        """A frame leaves `sender`; returns its number, for `delivered` and `dropped`."""
        number = len(self.frames) + 1
        state = self._latest.get(to)
        incarnation = 0 if state is None else state.incarnation
        self.frames.append(Frame(number, self._world.now_ns, sender, to, frame, incarnation))
        return number

    def delivered(self, number: int) -> None:
        """A frame reaches the receiver's machine; it is lost if that incarnation has ended."""
        frame = self.frames[number - 1]
        state = self._latest.get(frame.to)
        if state is None or state.role == DOWN:
            self.dropped(number, "receiver down")
        elif state.incarnation != frame.incarnation:
            self.dropped(number, "receiver restarted")
        else:
            frame.arrived_ns.append(self._world.now_ns)

    def dropped(self, number: int, why: str) -> None:
        frame = self.frames[number - 1]
        frame.lost_ns = self._world.now_ns
        frame.why = why

    def state(
        self, member: int, incarnation: int, role: str, term: int, commit: int, applied: int,
        last: int, first: int,
    ) -> None:  # fmt: skip
        """A running member after a step; only changes are kept."""
        state = State(
            self._world.now_ns, member, incarnation, role, term, commit, applied, last, first
        )
        latest = self._latest.get(member)
        if latest is None or latest.incarnation != incarnation:
            self._event("start", member, incarnation)
        if latest is None or latest[1:] != state[1:]:
            self._latest[member] = state
            self.states.append(state)

    def ended(self, member: int, why: str) -> None:
        self._event("end", member, why)
        latest = self._latest.get(member)
        if latest is not None:
            down = latest._replace(at_ns=self._world.now_ns, role=DOWN)
            self._latest[member] = down
            self.states.append(down)

    def paused(self, member: int, until_ns: int) -> None:
        """Record a pause until `until_ns`; 0 records a resumption."""
        if until_ns:
            self._event("pause", member, until_ns)
        else:
            self._event("resume", member)

    def fault(self, name: str, parts: tuple[object, ...]) -> None:
        self._event("fault", 0, name, *parts)

    def note(self, parts: tuple[object, ...]) -> None:
        """Record a note, unless it reports a received frame, which is already recorded."""
        if len(parts) != 3 or parts[1] != "<-":
            self._event("note", 0, *parts)

    def _event(self, kind: str, member: int, *parts: object) -> None:
        self.events.append(Event(self._world.now_ns, kind, member, parts))


def recording(recorder: Recorder, number: int, deliver: Callable[[], None]) -> Callable[[], None]:
    """Wrap `deliver` so that the recorder sees the delivery."""

    def arrive() -> None:
        recorder.delivered(number)
        deliver()

    return arrive
