"""The command line tells what is wrong in one line, ends as it says, and leaves nothing behind."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

import pytest

from jepsen_like import __main__ as program
from jepsen_like import options
from jepsen_like.campaign import runner
from jepsen_like.campaign.plan import Planned
from jepsen_like.campaign.report.result import Campaign
from jepsen_like.campaign.stages import run_test
from jepsen_like.campaign.testrun import Job, TestRun
from tests.harness.campaign.faults import FakeFault

PLACE: Final = "PLACE"  # stands for a directory of the test's own


def ends(words: list[str]) -> int:
    """How the command ends, argparse's own way out included."""
    try:
        return program.main(words)
    except SystemExit as end:
        return int(end.code or 0)


@pytest.mark.parametrize(
    ("words", "says"),
    [
        ("rum", "did you mean run"),
        ("run --minutes x", "'x' is not a number"),
        ("run --minutes nan", "'nan' is not finite"),
        ("run --minutes -1", "has to be more than 0"),
        ("run --fault pause-one", "did you mean 'pause one'"),
        ("run --out PLACE/file --members 1 --mutant nix", "no mutant is called 'nix'"),
        ("run --out PLACE/file --members 1", "PLACE/file: File exists; say --out DIR"),
        ("run --out PLACE/taken --members 1", "PLACE/taken/stages: File exists; say --out DIR"),
        ("sim --runs 0", "argument --runs: has to be more than 0"),
        ("sim --jobs two", "'two' is not a whole number"),
        ("replay --seed 1 --html PLACE/none/x.html", "there is no directory PLACE/none"),
        ("replay --seed 1 --until-ms -1", "must not be less than 0"),
        ("shrink --seed 1 -o PLACE", "PLACE is a directory"),
        ("replay", "say either --seed N or a scenario file"),
        ("replay --seed 1 PLACE/list", "say either --seed N or a scenario file"),
        ("replay PLACE/none", "PLACE/none: No such file or directory"),
        ("replay --seed 7 --text --member m9", "no member is called 'm9'; there are: m1"),
        ("shrink -o PLACE/out", "say either --seed N or a scenario file"),
        ("shrink PLACE/list -o PLACE/out", "PLACE/list is no scenario"),
        ("check PLACE/none", "PLACE/none: No such file or directory"),
        ("check PLACE/list", "PLACE/list, line 1: a line has to be a JSON object"),
        ("report PLACE/list", "PLACE/list is no campaign: not of format 1"),
        ("report PLACE/partial", "PLACE/partial is no campaign: it says nothing of 'stages'"),
        ("run --fault nix", "`python -m jepsen_like faults` lists them all"),
        ("mutants --only nix", "no such mutant: 'nix'"),
        ("control --fault nix", "no fault is called 'nix'"),
    ],
)
def test_wrong_use_is_told_in_one_line(
    words: str, says: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "taken").mkdir()
    (tmp_path / "taken" / "stages").touch()
    (tmp_path / "list").write_text("[1]\n")
    (tmp_path / "partial").write_text(json.dumps({"format": 1}))
    (tmp_path / "binary").write_bytes(b"\xff\xfe")
    place = str(tmp_path)
    assert ends([word.replace(PLACE, place) for word in words.split()]) == options.USAGE_ERROR
    error = capsys.readouterr().err.rstrip("\n")
    assert says.replace(PLACE, place) in error.splitlines()[-1]
    assert "Traceback" not in error


@pytest.mark.parametrize("name", program.COMMANDS)
def test_every_command_says_what_it_does(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert ends([name, "--help"]) == 0
    about = capsys.readouterr().out.partition("\n\n")[2]
    assert not about.startswith(("options:", "positional arguments:"))


def test_a_python_without_the_tools_is_told_where_they_are(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(program.COMMANDS, "sim", ("no_such_package", ""))
    assert ends(["sim"]) == options.USAGE_ERROR
    assert "make venv" in capsys.readouterr().err
    monkeypatch.setitem(program.COMMANDS, "sim", ("jepsen_like.none", ""))
    with pytest.raises(ModuleNotFoundError):
        ends(["sim"])


def test_without_a_command_there_is_help_and_no_success(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert ends([]) == options.USAGE_ERROR
    shown = capsys.readouterr()
    assert (shown.out, "commands:" in shown.err) == ("", True)
    for word in ("help", "--help"):
        assert ends([word]) == 0
        text = capsys.readouterr().out
        assert "commands:" in text
        assert "exit status: 0 passed" in text


def test_campaigns_that_start_together_write_into_their_own_directories(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    places = []

    def run_campaign(stages: list[Planned], how: runner.CampaignSettings) -> Campaign:
        places.append(how.out)
        return Campaign("", how.seed, "", 0.0, {}, [])

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(runner, "run_campaign", run_campaign)
    for seed in (7, 8):
        ends(["run", "--minutes", "1", "--seed", str(seed)])
    assert [place.name.rpartition("-")[2] for place in places] == ["7", "8"]
    assert all(place.is_dir() for place in places)


def test_a_file_that_must_not_be_written_is_refused_before_the_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda path, mode: False)  # root may write everywhere
    with pytest.raises(argparse.ArgumentTypeError, match="must not be written"):
        options.output(str(tmp_path / "page.html"))


@pytest.mark.parametrize(
    ("error", "status", "says"),
    [
        (KeyboardInterrupt(), 130, "interrupted"),
        (OSError(28, "No space left on device"), 3, "No space left on device"),
        (ValueError("a mistake of the harness"), 3, "a mistake of the harness"),
    ],
)
def test_what_goes_wrong_on_the_way_is_no_broken_promise(
    error: BaseException,
    status: int,
    says: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def fail() -> int:
        raise error

    monkeypatch.setattr(program, "main", fail)
    monkeypatch.setattr(program, "_discard_stdout", lambda: None)
    assert program.run_main() == status
    assert says in capsys.readouterr().err


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_simulation_ends_with_all_its_processes(number: signal.Signals) -> None:
    """Ctrl-C reaches the whole group; SIGTERM only who it was sent to."""
    with subprocess.Popen(
        [sys.executable, "-c", INTERRUPTED_SIM, "sim", "--jobs", "2"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "a seed is done\n"
        (os.killpg if number is signal.SIGINT else os.kill)(process.pid, number)
        _, error = process.communicate()
    assert (process.returncode, error) == (130, "python -m jepsen_like: interrupted\n")
    with pytest.raises(ProcessLookupError):
        os.killpg(process.pid, 0)


# Says when the work has begun, instead of drawing a bar.
INTERRUPTED_SIM: Final = """
import sys
from jepsen_like import __main__ as program
from jepsen_like.sim import command
command.Total.show_progress = lambda *_: print("a seed is done", flush=True)
sys.exit(program.run_main())
"""


@pytest.mark.parametrize("ends_with", [None, ValueError("a member has died")])
def test_an_interruption_stays_one_whatever_else_it_breaks(ends_with: Exception | None) -> None:
    async def affected() -> None:
        signal.raise_signal(signal.SIGINT)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            if ends_with is not None:
                raise ends_with from None

    with options.interruptible(), pytest.raises(KeyboardInterrupt):
        options.run_interruptibly(affected())


def test_a_task_that_fails_beside_others_is_no_interruption() -> None:
    async def fails() -> None:
        raise ValueError("a broken promise")

    async def together() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(fails())
            group.create_task(asyncio.Event().wait())

    with pytest.raises(ExceptionGroup, match="unhandled errors"):
        options.run_interruptibly(together())


def test_without_an_interruption_errors_are_what_they_are() -> None:
    async def fails() -> None:
        raise ValueError("a defect")

    with pytest.raises(ValueError, match="a defect"):
        options.run_interruptibly(fails())


def test_an_interrupted_stage_leaves_nothing_behind(tmp_path: Path) -> None:
    def make(job: Job, directory: Path) -> TestRun:
        (directory / "log").touch()
        raise KeyboardInterrupt

    job = Job(FakeFault("one"), 3, 1, 1.0)
    with pytest.raises(KeyboardInterrupt):
        run_test(make, job, tmp_path / "stage")
    assert not (tmp_path / "stage").exists()
    with pytest.raises(KeyboardInterrupt):
        run_test(make, job, tmp_path / "stage", keep=True)
    assert (tmp_path / "stage" / "log").exists()


def test_a_folder_stays_only_if_something_is_kept_in_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(KeyboardInterrupt), options.output_directory("x-") as place:
        raise KeyboardInterrupt
    assert not place.exists()
    with options.output_directory("x-") as place:
        (place / "log").touch()
    assert place.exists()
