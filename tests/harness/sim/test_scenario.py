"""Scenario files round-trip, and invalid ones are rejected with a reason."""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.nemesis import Action
from jepsen_like.sim.run import Run
from jepsen_like.sim.scenario import Malformed, Scenario, dump, load, parse, save

GOOD: dict[str, Any] = {"format": 1, "seed": 3, "shape": {"members": 5, "drift": False}}


def test_saved_random_run_replays_identically(tmp_path: Path) -> None:
    run = Run(9)
    result = run.execute()
    scenario = Scenario(9, run.config, tuple(run.actions), "something")
    path = tmp_path / "scenario.json"
    save(scenario, path)
    assert load(path) == scenario
    again = load(path).prepare()
    assert again.execute().fingerprint == result.fingerprint
    assert [one.describe() for one in again.history.operations] == [
        one.describe() for one in run.history.operations
    ]


@settings(max_examples=25, deadline=None)
@given(st.lists(st.integers(0, 10**14), max_size=4), st.integers(0, 2**40), st.text(max_size=20))
def test_times_are_kept_to_the_nanosecond(times: list[int], seed: int, fails: str) -> None:
    actions = tuple(Action(at_ns, "kill", {"member": 1, "ms": 1}) for at_ns in times)
    scenario = Scenario(seed, SimConfig(members=5), actions, fails)
    assert parse(dump(scenario)) == scenario


def test_dump_omits_default_settings() -> None:
    kill = Action(1_500_000, "kill", {"member": 1, "ms": 1})
    assert dump(Scenario(7, SimConfig(members=1), (kill,), "dead")) == (
        '{\n "format": 1,\n "fails": "dead",\n "seed": 7,\n "shape": {"members": 1},\n'
        ' "actions": [\n  {"at_ms": 1.5, "do": "kill", "member": 1, "ms": 1}\n ]\n}\n'
    )


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"format": 2}, 'expected an object with "format": 1'),
        ({"sead": 2}, "unknown: sead"),
        ({"seed": "3"}, "seed must be an integer"),
        ({"seed": True}, "seed must be an integer"),
        ({"fails": 1}, "fails must be a string"),
        ({"shape": []}, "shape must be an object"),
        ({"shape": {"member": 3}}, "shape: unknown field member"),
        ({"shape": {"members": "3"}}, "shape: members must be a value like 3, not '3'"),
        ({"shape": {"members": True}}, "shape: members must be a value like 3, not True"),
        ({"shape": {"members": 0}}, "shape: members must be at least 1"),
        ({"shape": {"safety_ms": -1}}, "shape: safety_ms is negative"),
        ({"actions": {}}, "actions must be a list"),
        ({"actions": [1]}, "action 1 must be an object"),
        ({"actions": [{"do": "kill"}]}, "action 1: at_ms must be a time in ms, not None"),
        ({"actions": [{"at_ms": -1, "do": "kill"}]}, "action 1: at_ms must be"),
        ({"actions": [{"at_ms": float("nan"), "do": "kill"}]}, "action 1: at_ms must be"),
        ({"actions": [{"at_ms": 1}]}, '"do" must be the name of an action'),
        ({"actions": [{"at_ms": 1, "do": "dance"}]}, "action 1: unknown action 'dance'"),
        ({"actions": [{"at_ms": 1, "do": "kill", "membre": 1}]}, "action 1, 'kill': "),
    ],
)
def test_invalid_scenario_is_rejected_with_a_reason(change: dict[str, Any], reason: str) -> None:
    with pytest.raises(Malformed, match="."):
        parse("{")
    with pytest.raises(Malformed) as caught:
        parse(json.dumps({**GOOD, **change}))
    assert reason in str(caught.value)


def test_the_error_names_the_file(tmp_path: Path) -> None:
    path = tmp_path / "broken.json"
    path.write_bytes(b"\xff")
    with pytest.raises(Malformed, match=r"broken\.json is not a valid scenario"):
        load(path)
