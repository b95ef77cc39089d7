"""The runner of `make ci`, `make nightly` and `make release`, on a small Makefile."""

import re
import sys
from pathlib import Path

import pytest

from tests.support import runner
from tests.support.tiers import ROOT

pytestmark = pytest.mark.ci

MAKEFILE = """
good other:
\t@echo $@ >>ran; echo 3 passed
bad:
\t@echo $@ >>ran; test -e fixed
partial:
\t@echo 'not run: etcd is not installed'; echo 2 passed
recording:
\t@test -e $(PASSED_TESTS) || echo $@ >>ran; touch $(PASSED_TESTS)
suite:
\t@"$(PYTHON)" -m pytest -q -p tests.support.resume --passed=$(PASSED_TESTS) $(OPTIONS)
"""
SUITE = """
import os, pytest

@pytest.fixture(autouse=True)
def record(request):
    with open("ran", "a") as file:
        print(request.node.name, file=file)
    yield
    assert request.node.name != "test_teardown" or os.path.exists("fixed")

def test_good(): pass
def test_teardown(): pass
def test_bad(): assert os.path.exists("fixed")
def test_skipped(): os.path.exists("fixed") or pytest.skip()
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MAKEFLAGS", raising=False)
    monkeypatch.setattr(runner, "source_version", lambda: "abc")
    Path("Makefile").write_text(MAKEFILE)


def ran():
    return Path("ran").read_text().splitlines()


def interrupt_at(monkeypatch, part, arguments, *, has_begun=False):
    def run_part(target, *rest, original=runner.run_part):
        if target == part:
            if has_begun:
                original(target, *rest)
            raise KeyboardInterrupt
        return original(target, *rest)

    with monkeypatch.context() as patch:
        patch.setattr(runner, "run_part", run_part)
        assert runner.main(arguments) == runner.INTERRUPTED


def test_all_parts_run_after_a_failure_and_appear_in_one_table(capsys):
    assert runner.main(["night", "bad", "partial", "good"]) == 1
    rows = re.findall(r"^(\w+) +(\w+(?: run)?) .* abc +(.*)", capsys.readouterr().out, re.M)
    assert rows == [
        ("bad", "failed", "see build/night/bad.log"),
        ("partial", "not run", "etcd is not installed"),
        ("good", "passed", "3 passed"),
    ]


def test_part_that_did_not_run_fails_the_run_unless_allowed():
    assert runner.main(["night", "partial"]) == 1
    assert runner.main(["night", "partial", "--allow", "partial"]) == 0
    assert runner.main(["night", "bad", "--allow", "bad"]) == 1


def test_last_line_counts_the_allowed_parts_that_did_not_run(capsys):
    assert runner.main(["ci", "good", "partial", "--allow", "good", "partial"]) == 0
    assert capsys.readouterr().out.endswith("make ci: passed, 1 not run\n")
    assert runner.main(["ci", "good", "--allow", "good"]) == 0
    assert capsys.readouterr().out.endswith("make ci: passed\n")


def test_allow_option_rejects_an_unknown_part(capsys):
    with pytest.raises(SystemExit):
        runner.main(["night", "good", "--allow", "god"])
    assert "no such part: god" in capsys.readouterr().err


def test_an_interrupted_run_resumes_and_a_finished_run_starts_again(monkeypatch):
    arguments = ["night", "good", "other"]
    interrupt_at(monkeypatch, "other", arguments)
    assert runner.main(arguments) == 0
    assert ran() == ["good", "other"]
    assert runner.main(arguments) == 0
    assert ran()[2:] == ["good", "other"]


def test_a_failure_before_an_interruption_still_counts(monkeypatch):
    interrupt_at(monkeypatch, "good", ["night", "bad", "good"])
    assert runner.main(["night", "bad", "good"]) == 1
    assert ran() == ["bad", "good"]


def test_an_interrupted_run_starts_again_after_an_edit(monkeypatch):
    interrupt_at(monkeypatch, "other", ["night", "good", "other"])
    monkeypatch.setattr(runner, "source_version", lambda: "abc+1234")
    assert runner.main(["night", "good", "other"]) == 0
    assert ran() == ["good", "good", "other"]


def test_resume_repeats_only_what_has_not_passed():
    assert runner.main(["night", "good", "bad"]) == 1
    Path("fixed").touch()
    assert runner.main(["night", "good", "bad", "--resume"]) == 0
    assert ran() == ["good", "bad", "bad"]


@pytest.mark.parametrize(
    ("version", "flags", "runs"),
    [("abc", [], 1), ("abc", ["--restart"], 2), ("edited", [], 2), ("edited", ["--resume"], 1)],
)
def test_only_a_resumed_run_keeps_the_record_of_passed_tests(monkeypatch, version, flags, runs):
    interrupt_at(monkeypatch, "recording", ["night", "recording"], has_begun=True)
    monkeypatch.setattr(runner, "source_version", lambda: version)
    assert runner.main(["night", "recording", *flags]) == 0
    assert len(ran()) == runs
    assert runner.main(["night", "recording"]) == 0
    assert len(ran()) == runs + 1


@pytest.mark.parametrize("options", ["", "-p xdist.plugin -n 2"])
def test_resumed_part_repeats_only_the_tests_that_have_not_passed(monkeypatch, options):
    monkeypatch.setenv("PYTHON", sys.executable)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("OPTIONS", options)
    Path("test_sample.py").write_text(SUITE)
    assert runner.main(["night", "suite"]) == 1
    Path("fixed").touch()
    interrupt_at(monkeypatch, "suite", ["night", "suite", "--resume"], has_begun=True)
    # No test is left for this run, which is not a failure.
    assert runner.main(["night", "suite"]) == 0
    assert sorted(ran()[4:]) == ["test_bad", "test_skipped", "test_teardown"]
