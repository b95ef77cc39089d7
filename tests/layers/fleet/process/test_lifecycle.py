"""The table of a unit's life."""

from itertools import product

import pytest

from kvraft.layers.fleet.process.lifecycle import (
    ACTIVE_STATE,
    AT_REST,
    ENDING,
    TRANSITIONS,
    Event,
    Restart,
    Result,
    State,
    end_state,
)


def test_every_event_has_a_response_in_every_state():
    assert set(TRANSITIONS) == set(product(State, Event))
    assert set(ACTIVE_STATE) == set(State)


def test_a_start_is_kept_in_mind_only_while_a_unit_ends():
    going_on = ENDING ^ set(State)
    assert {ACTIVE_STATE[state] for state in going_on - {State.WAITING}} == {"active", "activating"}
    assert State.WAITING in going_on


def test_a_unit_that_is_stopped_always_comes_to_rest():
    """Time alone leads there, from each state that a stop leads to."""
    for start in set(State) - AT_REST:
        state = TRANSITIONS[start, Event.STOP]
        seen = []
        while state not in AT_REST:
            assert ACTIVE_STATE[state] == "deactivating", start
            assert state not in seen, start
            seen.append(state)
            state = TRANSITIONS[state, Event.TIMEOUT]


def test_nothing_leads_back_from_the_end():
    order = {"inactive": 2, "failed": 2, "deactivating": 1}
    for (state, event), following in TRANSITIONS.items():
        if ACTIVE_STATE[state] in order and state is not State.WAITING:
            assert order[ACTIVE_STATE[following]] >= order[ACTIVE_STATE[state]], (state, event)


@pytest.mark.parametrize(
    ("result", "restarted"),
    [
        (Result.SUCCESS, "always on-success"),
        (Result.EXIT_CODE, "always on-failure"),
        (Result.SIGNAL, "always on-failure on-abnormal on-abort"),
        (Result.TIMEOUT, "always on-failure on-abnormal"),
        (Result.DEPENDENCY, ""),
        (Result.START_LIMIT, ""),
    ],
)
def test_restarts(result, restarted):
    found = {each for each in Restart if end_state(result, each, final=False) is State.AUTO_RESTART}
    assert found == set(restarted.split())
    fine = result in (Result.SUCCESS, Result.DEPENDENCY)
    for each in Restart:
        assert end_state(result, each, final=True) is (State.DEAD if fine else State.FAILED)
