"""A recorded run as a sequence of lines, which `replay` shows as text and on its page."""

import heapq
import re
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from jepsen_like.base import MILLISECOND_NS, SECOND_NS
from jepsen_like.check.history import Operation
from jepsen_like.sim import describe
from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.nemesis import Band, bands
from jepsen_like.sim.trace import DOWN, Event, Frame, Recorder, State
lazy from jepsen_like.sim.run import Run

KINDS: Final = ("frame", "state", "member", "fault", "client", "note")
LONG_ID: Final = re.compile(r"\b\d{10,20}\b")
CLIENT_NOTES: Final = ("client", "member")  # operations and states show these better


class Timeline(NamedTuple):
    """The complete record of one run. Members are identified by number."""

    seed: int
    config: SimConfig
    failure: str
    healed_ns: int
    """When the safety phase ends."""
    end_ns: int
    names: dict[int, str]
    frames: list[Frame]
    states: list[State]
    events: list[Event]
    operations: list[Operation]
    bands: list[Band]


class LineFilter(NamedTuple):
    """Selects the lines that match all fields; an empty set matches everything."""

    members: frozenset[int] = frozenset()
    kinds: frozenset[str] = frozenset()
    from_ns: int = 0
    until_ns: int = 1 << 62

    def matches(self, line: Line) -> bool:
        return (
            self.from_ns <= line.at_ns <= self.until_ns
            and (not self.kinds or line.kind in self.kinds)
            and (not self.members or not self.members.isdisjoint(line.members))
        )


class Line(NamedTuple):
    at_ns: int
    kind: str
    members: tuple[int, ...]
    who: str
    what: str


def record(run: Run) -> Timeline:
    """Execute a run from its start, and record its events."""
    recorder = run.world.recorder = Recorder(run.world)
    result = run.execute()
    names = {number: member.name for number, member in run.cluster.members.items()}
    for frame in recorder.frames:
        names.setdefault(frame.to, f"{frame.to:x}")
    healed_ns = min(result.config.safety_ms * MILLISECOND_NS, result.virtual_ns)
    return Timeline(
        result.seed, result.config, result.failure,
        healed_ns, result.virtual_ns, names, recorder.frames, recorder.states, recorder.events,
        run.history.operations, bands(run.actions, healed_ns),
    )  # fmt: skip


# --- text ------------------------------------------------------------------------------


def lines(timeline: Timeline, wanted: LineFilter) -> Iterator[Line]:
    sources = (
        _event_lines(timeline),
        _state_lines(timeline),
        _frame_lines(timeline),
        iter(sorted(_client_lines(timeline))),
    )
    return (line for line in heapq.merge(*sources, key=attrgetter("at_ns")) if wanted.matches(line))


def _frame_lines(timeline: Timeline) -> Iterator[Line]:
    names = timeline.names
    for frame in timeline.frames:
        delivery = "still in flight"
        if frame.arrived_ns:
            delays = (f"{(at - frame.at_ns) / MILLISECOND_NS:.1f}" for at in frame.arrived_ns)
            delivery = "after " + " and ".join(delays) + " ms"
        if frame.why:
            delivery = "LOST: " + frame.why
        content = describe.frame_kind(frame.content), describe.frame_fields(frame.content)
        who = f"{names[frame.sender]} -> {names[frame.to]}"
        what = f"{content[0]} {content[1]} ({delivery})"
        yield Line(frame.at_ns, "frame", (frame.sender, frame.to), who, what)


def _state_lines(timeline: Timeline) -> Iterator[Line]:
    before: dict[int, State] = {}
    for state in timeline.states:
        old = before.get(state.member)
        before[state.member] = state
        if state.role == DOWN:
            continue
        if old is None or (old.role, old.term) != (state.role, state.term):
            what = f"{state.role.upper()} in term {state.term}, "
        else:
            what = ""
        what += f"commit {state.commit} applied {state.applied} log {state.first}..{state.last}"
        yield Line(state.at_ns, "state", (state.member,), timeline.names[state.member], what)


def _event_lines(timeline: Timeline) -> Iterator[Line]:
    for event in timeline.events:
        who = timeline.names.get(event.member, "")
        words = _named(" ".join(describe.text(part) for part in event.parts), timeline.names)
        if event.kind == "note":
            if event.parts[0] not in CLIENT_NOTES:
                yield Line(event.at_ns, "note", (), "", describe.shorten(words))
        elif event.kind == "fault":
            numbers = _affected_members(event.parts[1] if len(event.parts) > 1 else None)
            yield Line(event.at_ns, "fault", numbers, "FAULT", describe.shorten(words))
        else:
            what = {
                "start": f"starts, incarnation {words}", "end": f"ENDS: {words}",
                "pause": "is paused", "resume": "resumes",
            }[event.kind]  # fmt: skip
            yield Line(event.at_ns, "member", (event.member,), who, what)


def _named(words: str, names: dict[int, str]) -> str:
    """Replace the long ids of members that joined later with their names."""
    return LONG_ID.sub(lambda found: names.get(int(found[0]), found[0]), words)


def _affected_members(part: object) -> tuple[int, ...]:
    """The members that a fault is about: its first part names them, alone or in its details."""
    if isinstance(part, dict):
        part = part.get("member", part.get("sender", part.get("side")))
    if isinstance(part, list):
        return tuple(part)
    return (part,) if isinstance(part, int) else ()


def _client_lines(timeline: Timeline) -> Iterable[Line]:
    for one in timeline.operations:
        member = member_of(one)
        name = timeline.names.get(member, str(member))
        who = f"client {one.client}"
        what = f"asks {name}: {describe.operation(one)} (op {one.number})"
        yield Line(one.invoked_ns, "client", (member,), who, what)
        if one.ended_ns >= 0:
            what = f"is told: {describe.response(one)} (op {one.number})"
            yield Line(one.ended_ns, "client", (member,), who, what)


def member_of(one: Operation) -> int:
    """The member that an operation was sent to, without the incarnation."""
    return one.member // 1_000_000


def render(line: Line) -> str:
    """A line for the terminal; seconds of virtual time first."""
    return f"{line.at_ns / SECOND_NS:11.6f}  {line.who:<10} {line.what}"
