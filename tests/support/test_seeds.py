"""The seeds of random tests and the timeouts of slow tests, in a pytest process of their own."""

import os
import subprocess
import sys

import pytest

from tests.support.tiers import ROOT

pytestmark = pytest.mark.ci

TESTS = r"""
import pytest
from hypothesis import given, strategies

def test_fixture(seed):
    print("\\\ndrawn: seed", seed)
    assert seed != 13

@given(strategies.integers())
def test_property(number):
    print("\\\ndrawn:", number)

@pytest.mark.parametrize("seed", [5])
def test_listed(seed):
    pass
"""
TIMEOUTS = """
from pytest import mark, param

@mark.parametrize("expected", [
    [], param([600], marks=mark.slow), param([30], marks=[mark.slow, mark.timeout(30)])
])
def test_timeout(request, expected):
    assert [marker.args[0] for marker in request.node.iter_markers("timeout")] == expected
"""


@pytest.fixture
def run_tests(tmp_path):
    (tmp_path / "test_sample.py").write_text(TESTS)

    def run(*words, **variables):
        env = {name: value for name, value in os.environ.items() if name != "SEED"}
        env |= {"PYTHONPATH": str(ROOT), "FUZZ_EXAMPLES": "10", **variables}
        command = [sys.executable, "-m", "pytest", "-qs", "-p", "tests.conftest", *words]
        done = subprocess.run(
            command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False
        )
        return done.stdout.splitlines()

    return run


def drawn(lines):
    return [line for line in lines if line.startswith("drawn:")]


def test_nightly_draws_the_same_values_until_the_seed_changes(run_tests):
    first = run_tests("--tier", "nightly")
    assert first[-1].startswith("2 passed, 1 deselected")
    assert drawn(first)[0] == "drawn: seed 2"
    assert drawn(run_tests("--tier", "nightly")) == drawn(first)
    other = run_tests("--tier", "nightly", SEED="13")
    assert drawn(other)[1:] != drawn(first)[1:]
    again = "again: SEED=13 FUZZ_EXAMPLES=10 .venv/bin/pytest --slow test_sample.py::test_fixture"
    assert again in other


def test_a_search_runs_random_tests_until_its_time_is_up(run_tests):
    assert run_tests("--search", "10")[-1].startswith("2 passed, 1 deselected")
    assert run_tests("--search", "1e-9")[-1].startswith("1 deselected")


def test_a_resumed_run_draws_the_same_values(run_tests, tmp_path):
    (tmp_path / "passed").write_text("test_sample.py::test_fixture\n")
    _, *examples = drawn(run_tests("--tier", "nightly"))
    assert drawn(run_tests("--tier", "nightly", "--passed=passed")) == examples


def test_nightly_tests_get_a_longer_timeout_unless_they_have_their_own(run_tests, tmp_path):
    (tmp_path / "test_sample.py").write_text(TIMEOUTS)
    assert run_tests("--slow")[-1].startswith("3 passed")
