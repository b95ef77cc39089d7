"""An onlooker sees everything and changes nothing."""

from __future__ import annotations

import pytest

from jepsen_like.sim.config import SimConfig
from jepsen_like.sim.run import Run
from jepsen_like.sim.trace import Recorder

CONFIG = SimConfig(
    members=3, safety_ms=3000, fault_every_ms=200, faults=("kill", "power", "pause", "loss", "clog")
)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_recorded_run_is_the_same_run(seed: int) -> None:
    plain = Run(seed, CONFIG)
    watched = Run(seed, CONFIG)
    watched.world.recorder = Recorder(watched.world)
    before, after = plain.execute(), watched.execute()
    assert before.failure == after.failure == ""
    assert (before.fingerprint, before.faults) == (after.fingerprint, after.faults)


class Taking(Recorder):
    """Also keeps the frames that members have taken in."""

    def __init__(self, world):
        super().__init__(world)
        self.taken = set()

    def note(self, parts):
        if parts[1:2] == ("<-",):
            self.taken.add(id(parts[2]))


def test_no_frame_reaches_a_process_that_started_after_it_was_sent() -> None:
    run = Run(2, CONFIG._replace(faults=("kill", "delay"), encoded=False))
    recorder = run.world.recorder = Taking(run.world)
    assert run.execute().failure == ""
    late = [frame for frame in recorder.frames if frame.why == "receiver started anew"]
    assert late
    assert not any(id(frame.content) in recorder.taken for frame in late)
    assert len(recorder.taken) > len(recorder.frames) // 2
