"""`make search`, with parts that only advance a clock."""

from collections import Counter

import pytest

from tests.support import runner, search


class Parts:
    """Each run takes its time, times a factor, and fails if its target has a log."""

    def __init__(self):
        self.now_s = 0.0
        self.factors = {}
        self.failures = {}
        self.runs = []
        self.spent_s = Counter()

    def run(self, target, log, seed, minutes):
        self.runs.append((target, seed))
        spent_s = 60 * float(minutes.partition("=")[2]) * self.factors.get(target, 1)
        self.now_s += spent_s
        self.spent_s[target] += spent_s
        log.write_text(self.failures.get(target, ""))
        return runner.Result(runner.FAILED if target in self.failures else runner.PASSED)

    def targets(self):
        return [target for target, _ in self.runs]


@pytest.fixture
def parts(tmp_path, monkeypatch):
    parts = Parts()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(search, "monotonic", lambda: parts.now_s)
    monkeypatch.setattr(runner, "run_part", parts.run)
    return parts


def test_later_parts_absorb_an_overrun_and_all_seeds_are_printed(parts, capsys):
    parts.factors["test-timed"] = 2
    assert search.main(["30"]) == 0
    assert parts.targets() == [part.target for part in search.PARTS]
    assert parts.now_s == pytest.approx(30 * 60, abs=1)
    output = capsys.readouterr().out
    assert all(f"\n{target} {seed} " in output for target, seed in parts.runs)
    assert output.endswith("make search: no findings\n")


@pytest.mark.parametrize("name", ["test", "sim", "sim-v3"])
def test_half_of_the_time_is_spent_on_the_compiled_build(parts, name):
    search.main(["30"])
    assert parts.spent_s[f"{name}-compiled-timed"] == pytest.approx(
        parts.spent_s[f"{name}-timed"], abs=2
    )


def test_a_part_that_ends_early_runs_again_with_a_new_seed(parts):
    parts.factors["jepsen-timed"] = 0.5
    search.main(["60"])
    assert parts.targets().count("jepsen-timed") > 1
    assert len(set(parts.runs)) == len(parts.runs)


def test_a_short_search_names_the_parts_that_do_not_fit(parts, capsys):
    assert search.main(["2"]) == 0
    assert parts.now_s == pytest.approx(120, abs=1)
    assert "soak-timed" not in parts.targets()
    assert capsys.readouterr().out.count("too little time") == 4


def test_each_finding_has_a_command(parts, capsys):
    parts.failures["jepsen-timed"] = "    again: run 1\n    again: run 2\n"
    parts.failures["sim-compiled-timed"] = "crash"
    assert search.main(["30"]) == 1
    *commands, last = capsys.readouterr().out.partition("findings:\n")[2].splitlines()
    assert commands[:2] == ["    run 1", "    run 2"]
    assert commands[2].startswith(f"    make sim-compiled-timed {parts.runs[-1][1]} MINUTES=")
    assert last == "make search: 3 findings"
