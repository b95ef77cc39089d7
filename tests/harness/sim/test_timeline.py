"""Recording does not change a run, and its text and page are complete and safely escaped."""

import json
from functools import cache
from pathlib import Path

import pytest

from jepsen_like.__main__ import main
from jepsen_like.base import MILLISECOND_NS, SECOND_NS
from jepsen_like.sim import page
from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.nemesis import Action, pairs
from jepsen_like.sim.run import Run
from jepsen_like.sim.timeline import LineFilter, Timeline, lines, record, render
from jepsen_like.sim.trace import Recorder
from tests.harness.sim.support import SEARCHED_SEEDS
from tests.support.pages import check_page

CUT = {"side": [1], "others": [2, 3], "into": True, "out": True}
SCRIPT = (
    Action(SECOND_NS, "partition", CUT),
    Action(1200 * MILLISECOND_NS, "kill", {"member": 2, "ms": 100}),
    Action(1500 * MILLISECOND_NS, "heal partition", CUT),
    Action(1600 * MILLISECOND_NS, "pause", {"member": 3}),
    Action(1800 * MILLISECOND_NS, "slow disk", {"member": 1, "ms": 50}),
)
SHORT = "7"  # a seed whose run is short


@cache
def recorded() -> Timeline:
    return record(Run(1, SimConfig(members=3, tick_ms=20, safety_ms=2000), SCRIPT))


def test_timeline_lists_every_kind_of_event_in_time_order() -> None:
    found = list(lines(recorded(), LineFilter()))
    assert [line.at_ns for line in found] == sorted(line.at_ns for line in found)
    text = "\n".join(map(render, found))
    for words in (
        "LEADER in term 2", "starts, incarnation 2", "ENDS: killed", "is paused", "resumes",
        "FAULT      partition side [1]", "LOST: cut off", "LOST: receiver down", "quorum get /r/k",
        "is told: ok", "Append term", "healed:",
    ):  # fmt: skip
        assert words in text, words


def test_heal_is_paired_with_the_fault_of_the_same_member() -> None:
    def slow(member: int) -> Action:
        return Action(0, "slow disk", {"member": member, "ms": 50})

    def heal(member: int) -> Action:
        return Action(0, "heal slow disk", {"member": member})

    assert pairs([slow(1), slow(2), heal(2), heal(1), heal(3)]) == [(0, 3), (1, 2), (4, None)]


def test_page_is_valid_and_contains_the_run() -> None:
    blocks = check_page(page.render(recorded(), "again"))
    data = json.loads(blocks["data"])
    assert data["members"] == ["m1", "m2", "m3"]
    assert data["command"] == "again"
    assert len(data["frames"]) == len(recorded().frames)
    assert len(data["operations"]) == len(recorded().operations)
    assert data["pauses"][2] == [[1600000, 2000000]]
    assert data["states"][1][0][2] == "follower"
    assert {band[2] for band in data["bands"]} == {"partition", "kill", "pause", "slow disk"}


def test_markup_in_run_data_is_escaped() -> None:
    nasty = "</script><img src=x onerror=alert(1)><!-- {{script}} & \u2028"
    text = page.render(recorded()._replace(failure=nasty), nasty)
    data = json.loads(check_page(text)["data"])
    assert data["failure"] == data["command"] == nasty
    assert "<img" not in text
    assert text.count("use strict") == 1, "a placeholder in the data must not be expanded"


def test_replay_writes_text_and_html(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    target = tmp_path / "run.html"
    arguments = ("--seed", SHORT, "--html", str(target), "--kind", "member", "--until-ms", "100")
    assert main(["replay", *arguments]) == 0
    printed = capsys.readouterr().out
    assert "starts, incarnation 1" in printed
    assert "asks" not in printed
    assert printed.endswith(f"seed {SHORT}: passed\n")
    check_page(target.read_text("utf-8"))


CONFIG = SimConfig(
    members=3,
    safety_ms=3000,
    fault_every_ms=200,
    faults=("kill", "cut power", "pause", "message loss", "clog"),
)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_recording_does_not_change_the_run(seed: int) -> None:
    plain = Run(seed, CONFIG)
    watched = Run(seed, CONFIG)
    watched.world.recorder = Recorder(watched.world)
    before, after = plain.execute(), watched.execute()
    assert before.failure == after.failure == ""
    assert (before.fingerprint, before.faults) == (after.fingerprint, after.faults)


class ReceiveRecorder(Recorder):
    """Also keeps the frames that members have received."""

    def __init__(self, world):
        super().__init__(world)
        self.taken = set()

    def note(self, parts):
        if parts[1:2] == ("<-",):
            self.taken.add(id(parts[2]))


def test_no_frame_reaches_a_process_that_started_after_it_was_sent() -> None:
    for seed in SEARCHED_SEEDS:
        run = Run(seed, CONFIG._replace(faults=("kill", "delay"), encoded=False))
        recorder = run.world.recorder = ReceiveRecorder(run.world)
        assert run.execute().failure == ""
        if late := [frame for frame in recorder.frames if frame.why == "receiver restarted"]:
            break
    assert late
    assert not any(id(frame.content) in recorder.taken for frame in late)
    assert len(recorder.taken) > len(recorder.frames) // 2
