"""Ours says what the original was recorded to say."""

import pytest

from tests.layers.fleet.ctl.transcripts import FILES, Replay, masked, on_fake, recorded_machines


@pytest.mark.parametrize("title", FILES)
def test_fleetctl_says_what_the_original_said(title, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for entry, ran, reason in on_fake(title):
        assert (masked(ran) == masked(entry.ran)) is not bool(reason), entry


FAST = "a unit that replaces another"


@pytest.mark.parametrize(
    "title", [FAST, *(pytest.param(each, marks=pytest.mark.slow) for each in FILES if each != FAST)]
)
def test_it_does_so_on_real_machines(title, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with recorded_machines(tmp_path) as machines:
        for entry, ran, reason in Replay(machines, tmp_path / "tools").scene(title):
            assert reason or masked(ran) == masked(entry.ran), entry
