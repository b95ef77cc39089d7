"""Searches for a linearization of one register's history, without using the indexes.

Wing and Gong's algorithm with Lowe's refinements: calls and returns are in one linked list, ordered
by time. A call that is linearized is lifted out together with its return; reaching the return of a
call that was not linearized means backtracking. No pair of linearized set and state is tried twice.

A call of unknown outcome has no return: it may take effect at any time after it began, or never. A
call that changes nothing is linearized as soon as it fits; that is always safe, so the search never
backtracks into it. The search is exponential at worst. It therefore has a budget, and its verdict
may be `unknown`, which is not a pass.

G. Lowe, "Testing for linearizability", Concurrency and Computation 29 (2017).
"""

from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple

from jepsen_like.check.result import Verdict

BUDGET_STEPS: Final = 5_000_000
# The search gives up once it has cached this many combinations: about 200 MB with 200 calls.
CACHE_LIMIT: Final = 2_000_000
# A failure report shows this many calls from the end of the longest linearization.
SHOWN_CALLS: Final = 12


class Precondition(Enum):
    """The state that a call requires in order to have had its response."""

    ANYTHING = "anything"
    EQUAL = "equal"
    """The value of the call; None for an absent key."""
    OTHER = "other"
    """Present, and not the value of the call."""


class Keep(Enum):
    """The state after a call that changes nothing."""

    KEEP = "keep"


KEEP: Final = Keep.KEEP


class Call(NamedTuple):
    """One operation on one register. A state is a value, or None where there is no key."""

    text: str
    """A human-readable description."""
    invoked_ns: int
    ended_ns: int | None
    """None if it is unknown whether it was done."""
    needs: Precondition
    value: bytes | None
    leaves: bytes | None | Keep
    """The state afterwards."""


class SearchResult(NamedTuple):
    verdict: Verdict
    steps: int
    explanation: str
    """A human-readable reason for the violation, or for the missing verdict."""


def search(calls: Sequence[Call], budget_steps: int = BUDGET_STEPS) -> SearchResult:
    """Find an order of `calls`, starting without a key, that agrees with responses and time."""
    return _Search(calls).run(budget_steps)


_ANYTHING: Final = -1
_OTHER: Final = -2
_KEEP: Final = -1
_ABSENT: Final = 0
_UNMENTIONED: Final = b"\0a value that no other call speaks of"


class _Search:
    """The tables of one search, in which calls and states are numbered.

    Position 2n in the circular list is the invocation of call n, and 2n + 1 is its return. The list
    starts and ends at position `head`.
    """

    def __init__(self, calls: Sequence[Call]) -> None:
        kept = _useful(calls)
        self.calls = sorted(kept, key=lambda call: call.invoked_ns)
        self.names: list[bytes | None] = [None]
        self._numbers: dict[bytes | None, int] = {None: _ABSENT}
        # Each call requires a specific state, `_ANYTHING` or `_OTHER`.
        self.needs: list[int] = []
        # A call that requires `_OTHER` does not accept this state.
        self.unlike: list[int] = []
        self.leaves: list[int] = []  # the state after it, or `_KEEP`
        met = {call.value for call in self.calls if call.needs is not Precondition.ANYTHING}
        for call in self.calls:
            plain = self._number(call.value) if call.needs is not Precondition.ANYTHING else _ABSENT
            kinds = {
                Precondition.ANYTHING: _ANYTHING,
                Precondition.EQUAL: plain,
                Precondition.OTHER: _OTHER,
            }
            self.needs.append(kinds[call.needs])
            self.unlike.append(plain)
            self.leaves.append(self._state_after(call, met))
        self.head = 2 * len(self.calls)
        self.next = [0] * (self.head + 1)
        self.previous = [0] * (self.head + 1)
        self._link()
        self.predecessors = self._predecessors()
        self.best: list[int] = []
        self.blocked = -1

    def _number(self, value: bytes | None) -> int:
        known = self._numbers.setdefault(value, len(self.names))
        if known == len(self.names):
            self.names.append(value)
        return known

    def _state_after(self, call: Call, met: set[bytes | None]) -> int:
        """Values that no other call mentions are one state, since nothing distinguishes them."""
        if isinstance(call.leaves, Keep):
            return _KEEP
        spoken_of = call.leaves is None or call.leaves in met
        return self._number(call.leaves if spoken_of else _UNMENTIONED)

    def _predecessors(self) -> list[int]:
        """For each call, the call that must precede it, as a bit; 0 for none.

        Of calls without a response that differ only in their start, the earlier one always
        suffices.
        """
        predecessors = [0] * len(self.calls)
        latest: dict[tuple[int, int, int], int] = {}
        for n, call in enumerate(self.calls):
            if call.ended_ns is None:
                kind = self.needs[n], self.unlike[n], self.leaves[n]
                if kind in latest:
                    predecessors[n] = 1 << latest[kind]
                latest[kind] = n
        return predecessors

    def _link(self) -> None:
        """Link the calls in time order; a call that ends just as another begins overlaps it."""
        moments = [(call.invoked_ns, 0, 2 * n) for n, call in enumerate(self.calls)]
        moments += [
            (call.ended_ns, 1, 2 * n + 1)
            for n, call in enumerate(self.calls)
            if call.ended_ns is not None
        ]
        last = self.head
        for _, _, place in sorted(moments):
            self.next[last], self.previous[place] = place, last
            last = place
        self.next[last], self.previous[self.head] = self.head, last

    def run(self, budget_steps: int) -> SearchResult:
        """One long loop with local names: the search spends its time here."""
        following, previous, head = self.next, self.previous, self.head
        needs, unlike, leaves, predecessors = (
            self.needs,
            self.unlike,
            self.leaves,
            self.predecessors,
        )
        lasting = [call.ended_ns is not None for call in self.calls]
        bits = [1 << n for n in range(len(self.calls))]
        shift = len(self.names).bit_length()
        stack: list[tuple[int, int]] = []  # call, state before it
        seen: set[int] = set()
        state, done, left, steps = _ABSENT, 0, sum(lasting), 0
        place = following[head]
        while left:
            steps += 1
            if steps > budget_steps or len(seen) > CACHE_LIMIT:
                return SearchResult(Verdict.UNKNOWN, steps, self._gave_up(len(seen)))
            # An even place is an invocation. The search never wraps around to the head, because it
            # first reaches the return of a remaining call.
            if not place & 1:
                n = place >> 1
                need = needs[n]
                fits = need == state or (
                    need < 0 and (need == _ANYTHING or (state and state != unlike[n]))
                )
                if fits and (not predecessors[n] or done & predecessors[n]):
                    after = leaves[n] if leaves[n] >= 0 else state
                    mark = (done | bits[n]) << shift | after
                    if mark not in seen:
                        seen.add(mark)
                        stack.append((n, state))
                        state = after
                        done |= bits[n]
                        self._lift(n, lasting[n])
                        left -= lasting[n]
                        place = following[head]
                        continue
                place = following[place]
                continue
            if len(stack) > len(self.best) or self.blocked < 0:
                self.best, self.blocked = [n for n, _ in stack], place >> 1
            while stack:
                n, state = stack.pop()
                done ^= bits[n]
                left += lasting[n]
                before = previous[2 * n]
                following[before] = previous[following[2 * n]] = 2 * n
                if lasting[n]:
                    end = 2 * n + 1
                    following[previous[end]] = previous[following[end]] = end
                if leaves[n] >= 0:
                    break
            else:
                return SearchResult(Verdict.FAILED, steps, self._explain())
            place = following[2 * n]
        return SearchResult(Verdict.PASSED, steps, "")

    def _lift(self, n: int, lasting: bool) -> None:
        following, previous = self.next, self.previous
        place = 2 * n
        if lasting:
            end = place + 1
            following[previous[end]], previous[following[end]] = following[end], previous[end]
        following[previous[place]], previous[following[place]] = following[place], previous[place]

    # --- for people ---------------------------------------------------------------------

    def _gave_up(self, combinations: int) -> str:
        return f"no order was found, nor ruled out, within {combinations} combinations"

    def _explain(self) -> str:
        state: bytes | None = None
        lines = []
        for n in self.best:
            call = self.calls[n]
            if not isinstance(call.leaves, Keep):
                state = call.leaves
            lines.append(f"  {call.text}  -> {_shown(state)}")
        hidden = len(lines) - SHOWN_CALLS
        if hidden > 0:
            lines[:hidden] = [f"  ... {hidden} more before"]
        blocked = self.calls[self.blocked]
        return "\n".join(
            [
                f"the longest explanation has {len(self.best)} of {len(self.calls)} calls:",
                *lines,
                f"then the state is {_shown(state)}, and this does not fit: {blocked.text}",
            ]
        )


def _shown(state: bytes | None) -> str:
    return "absent" if state is None else repr(state)


def _useful(calls: Sequence[Call]) -> list[Call]:
    """Drop irrelevant calls: reads without a response, and such writes if no client saw them."""
    kept = [call for call in calls if call.ended_ns is not None or call.leaves is not KEEP]
    if any(call.needs is Precondition.OTHER for call in kept):  # any value at all may help these
        return kept
    met = {call.value for call in kept if call.needs is Precondition.EQUAL}
    return [call for call in kept if call.ended_ns is not None or call.leaves in met]
