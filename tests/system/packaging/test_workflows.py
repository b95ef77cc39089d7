"""The GitHub workflows run the same make targets and setup script that developers run."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import pytest
import yaml

ROOT: Final = Path(__file__).parents[3]
WORKFLOWS: Final = sorted((ROOT / ".github" / "workflows").glob("*.yml"))


@pytest.mark.parametrize("workflow", WORKFLOWS, ids=lambda workflow: workflow.stem)
def test_workflow_runs_only_targets_and_scripts_that_exist(workflow: Path) -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.M))
    jobs = yaml.safe_load(workflow.read_text())["jobs"]
    commands = [step["run"] for job in jobs.values() for step in job["steps"] if "run" in step]
    made = {target for command in commands for target in re.findall(r"^make (\S+)", command, re.M)}
    assert made
    assert made <= targets
    scripts = [command.split()[0] for command in commands if command.startswith(".ci/")]
    assert all((ROOT / script).exists() for script in scripts)


def test_each_declared_python_is_tested_and_released() -> None:
    oldest, *others = re.findall(r"Python :: (3\.\d+)", (ROOT / "setup.cfg").read_text())
    assert "3.14" in others
    assert f"\nPYTHONS ?= {' '.join(others)}\n" in (ROOT / "Makefile").read_text()
    release, test = (workflow.read_text() for workflow in WORKFLOWS)
    jobs = yaml.safe_load(test)["jobs"]
    assert (oldest, jobs["test"]["container"]["image"]) == ("3.11", "debian:12")
    assert jobs["pythons"]["strategy"]["matrix"]["python"] == others
    assert f"python install {' '.join(others)}\n" in release


@pytest.mark.parametrize("workflow", WORKFLOWS, ids=lambda workflow: workflow.stem)
def test_runners_and_actions_are_not_retired(workflow: Path) -> None:
    first_on_node_24 = {"checkout": 5, "setup-python": 6, "upload-artifact": 6}
    text = workflow.read_text()
    for action, version in re.findall(r"uses: actions/(\S+)@v(\d+)", text):
        assert int(version) >= first_on_node_24[action]
    assert min(re.findall(r"runs-on: ubuntu-(\S+)", text)) >= "24.04"


def test_a_release_needs_no_pip_outside_a_virtual_environment() -> None:
    """The workflow's Python is Debian's, which has pip only there."""
    for script in (ROOT / "packaging").rglob("*.sh"):
        assert " -m pip " not in script.read_text(), script
