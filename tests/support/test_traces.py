"""`make same-traces`, with made-up traces."""

import io

import pytest

from tests.support import traces

RUNS = [("--seed 1", "one"), ("--seed 1 --v3", "two")]


@pytest.fixture
def compare(monkeypatch, capsys):
    def compare(printed, build="plain"):
        monkeypatch.setattr(traces, "BUILD", build)
        monkeypatch.setattr(traces, "traces", lambda: RUNS)
        monkeypatch.setattr("sys.stdin", io.StringIO(printed))
        return traces.main(["compare"]), capsys.readouterr().out

    return compare


def test_equal_traces_pass(compare):
    assert compare("compiled\none\ntwo\n") == (0, "2 runs, 0 failed\n")


@pytest.mark.parametrize("last", ["other\n", ""], ids=["different", "missing"])
def test_a_difference_is_reported_with_its_seed(compare, last):
    status, output = compare(f"compiled\none\n{last}")
    assert status == 1
    assert output.startswith("sim --seed 1 --v3 differs:\n")
    assert output.endswith("2 runs, 1 failed\n")


@pytest.mark.parametrize("build", ["plain", "compiled"])
def test_a_build_is_not_compared_with_itself(compare, build):
    status, output = compare(f"{build}\none\ntwo\n", build)
    assert status == 1
    assert f"they are {build} and {build}" in output
