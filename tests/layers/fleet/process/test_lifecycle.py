"""The state machine of a unit."""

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


def test_every_event_has_a_transition_in_every_state():
    assert set(TRANSITIONS) == set(product(State, Event))
    assert set(ACTIVE_STATE) == set(State)


def test_ending_set_has_all_states_except_active_activating_and_waiting():
    not_ending = ENDING ^ set(State)
    assert {ACTIVE_STATE[state] for state in not_ending - {State.WAITING}} == {
        "active",
        "activating",
    }
    assert State.WAITING in not_ending


def test_stopped_unit_always_reaches_a_final_state():
    """Timeouts alone are enough, from every state that follows a stop."""
    for start in set(State) - AT_REST:
        state = TRANSITIONS[start, Event.STOP]
        seen = []
        while state not in AT_REST:
            assert ACTIVE_STATE[state] == "deactivating", start
            assert state not in seen, start
            seen.append(state)
            state = TRANSITIONS[state, Event.TIMEOUT]


def test_stopping_unit_never_returns_to_an_earlier_phase():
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
def test_restart_policy_depends_on_result(result, restarted):
    found = {each for each in Restart if end_state(result, each, final=False) is State.AUTO_RESTART}
    assert found == set(restarted.split())
    fine = result in (Result.SUCCESS, Result.DEPENDENCY)
    for each in Restart:
        assert end_state(result, each, final=True) is (State.DEAD if fine else State.FAILED)
