"""A recorder that keeps all that happens in a run.

It draws no random numbers, schedules nothing and changes nothing, so a run with a recorder is step
for step the run without (same fingerprint). Used by `replay`, through `timeline.py`. Frames are
kept as the objects that production made; they are immutable.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable

    from jepsen_like.sim.world import World


class Frame:
    __slots__ = (
        "arrived_ns", "at_ns", "content", "incarnation", "lost_ns", "number", "sender", "to", "why",
    )  # fmt: skip

    def __init__(
        self, number: int, at_ns: int, sender: int, to: int, content: object, incarnation: int
    ) -> None:
        """`incarnation`: of the receiver, when it was sent."""
        self.number = number
        self.at_ns = at_ns
        self.sender = sender
        self.to = to
        self.content = content
        self.incarnation = incarnation
        self.arrived_ns: list[int] = []
        self.lost_ns = -1
        self.why = ""  # why it was lost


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
    """A moment: `kind` is start, end, pause, resume, fault or note; member 0: of no single
    member."""

    at_ns: int
    kind: str
    member: int
    parts: tuple[object, ...]


DOWN = "down"


class Recorder:
    """Keeps what it is told, in order of time; a run is bounded, and so is this."""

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
        """It reaches its receiver's machine; it is lost if the process there is another one."""
        frame = self.frames[number - 1]
        state = self._latest.get(frame.to)
        if state is None or state.role == DOWN:
            self.dropped(number, "receiver down")
        elif state.incarnation != frame.incarnation:
            self.dropped(number, "receiver started anew")
        else:
            frame.arrived_ns.append(self._world.now_ns)

    def dropped(self, number: int, why: str) -> None:
        frame = self.frames[number - 1]
        frame.lost_ns = self._world.now_ns
        frame.why = why

    def state(
        self, member: int, incarnation: int, role: str, term: int, commit: int, applied: int, last: int,
        first: int,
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
        """Not scheduled until then; 0: it is resumed."""
        if until_ns:
            self._event("pause", member, until_ns)
        else:
            self._event("resume", member)

    def fault(self, name: str, parts: tuple[object, ...]) -> None:
        self._event("fault", 0, name, *parts)

    def note(self, parts: tuple[object, ...]) -> None:
        """That a frame was taken in is known from the frame itself."""
        if len(parts) != 3 or parts[1] != "<-":
            self._event("note", 0, *parts)

    def _event(self, kind: str, member: int, *parts: object) -> None:
        self.events.append(Event(self._world.now_ns, kind, member, parts))


def recording(recorder: Recorder, number: int, deliver: Callable[[], None]) -> Callable[[], None]:
    """`deliver`, and tell the recorder of it."""

    def arrive() -> None:
        recorder.delivered(number)
        deliver()

    return arrive
