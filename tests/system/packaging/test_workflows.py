"""The GitHub workflows run the same make targets that developers run, and publish safely."""

import re
import runpy
import subprocess
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import pytest
import yaml

ROOT: Final = Path(__file__).parents[3]
WORKFLOWS: Final = sorted((ROOT / ".github" / "workflows").glob("*.yml"))
PREPARE: Final = ROOT / ".github" / "actions" / "prepare" / "action.yml"
RELEASE: Final = yaml.safe_load(WORKFLOWS[0].read_text())
TEST: Final = yaml.safe_load(WORKFLOWS[1].read_text())
# Each job that runs in Debian, its command, and the directory of its logs.
DEBIAN_JOBS: Final = [
    (TEST["jobs"]["test"], ".ci/run --strict", "build/ci"),
    (TEST["jobs"]["nightly"], "make nightly", "build/nightly"),
    (TEST["jobs"]["search"], "make search MINUTES=60", "build/search"),
    (RELEASE["jobs"]["build"], "make release ALLOW=containers", "build/release"),
]


def steps_using(action: str, job: dict[str, Any]) -> list[dict[str, Any]]:
    return [step for step in job.get("steps", []) if action in step.get("uses", "")]


def commands_of(job: dict[str, Any]) -> list[str]:
    return [step["run"] for step in job.get("steps", []) if "run" in step]


def selected(patterns: str, names: list[str]) -> list[str]:
    """The files of dist that upload-artifact selects; a pattern with ! excludes files."""
    chosen: list[str] = []
    for pattern in patterns.split():
        matches = [name for name in names if fnmatch(f"dist/{name}", pattern.lstrip("!"))]
        chosen = [name for name in chosen if name not in matches]
        chosen += [] if pattern.startswith("!") else matches
    return chosen


def built_on(machine: str, debian_architecture: str) -> list[str]:
    return [
        "SHA256SUMS",
        "kvraft-1.0.tar.gz",
        "kvraft-1.0-py3-none-any.whl",
        f"kvraft-1.0-cp315-cp315-manylinux_2_28_{machine}.whl",
        f"kvraft-1.0-linux-{machine}.tar.gz",
        f"kvraft_1.0_{debian_architecture}.deb",
        "kvraft-coreos-names_1.0_all.deb",
    ]


@pytest.mark.parametrize("workflow", WORKFLOWS, ids=lambda workflow: workflow.stem)
def test_workflow_runs_only_targets_and_scripts_that_exist(workflow: Path) -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.M))
    jobs = yaml.safe_load(workflow.read_text())["jobs"]
    commands = [command for job in jobs.values() for command in commands_of(job)]
    made = {target for command in commands for target in re.findall(r"^make (\S+)", command, re.M)}
    assert made
    assert made <= targets
    scripts = [command.split()[0] for command in commands if command.startswith(".ci/")]
    assert all((ROOT / script).exists() for script in scripts)


def test_each_job_with_a_checkout_installs_the_projects_python() -> None:
    assert "uv python install\n" in PREPARE.read_text()  # which reads .python-version
    for job in (*TEST["jobs"].values(), *RELEASE["jobs"].values()):
        if steps_using("checkout", job) and not steps_using("actions/prepare", job):
            [setup] = steps_using("setup-python", job)
            assert setup["with"] == {"python-version-file": ".python-version"}


@pytest.mark.parametrize("workflow", WORKFLOWS, ids=lambda workflow: workflow.stem)
def test_runners_and_actions_are_not_retired(workflow: Path) -> None:
    first_on_node_24 = {"checkout": 5, "setup-python": 6, "upload-artifact": 6}
    first_on_node_24["download-artifact"] = 7
    text = workflow.read_text()
    for action, version in re.findall(r"uses: actions/(\S+)@v(\d+)", text):
        assert int(version) >= first_on_node_24[action]
    assert min(re.findall(r"runs-on: ubuntu-(\S+)", text)) >= "24.04"


@pytest.mark.parametrize(
    ("job", "command", "logs"), DEBIAN_JOBS, ids=[logs for *_, logs in DEBIAN_JOBS]
)
def test_debian_job_is_prepared_and_keeps_its_logs_after_a_failure(
    job: dict[str, Any], command: str, logs: str
) -> None:
    install, checkout, prepare, *_, upload = job["steps"]
    assert job["container"] == {"image": "debian:12", "options": "--privileged --init"}
    assert {"ca-certificates", "git"} <= set(install["run"].split())
    assert checkout["with"] == {"fetch-depth": 0, "persist-credentials": False}
    assert ROOT / prepare["uses"] == PREPARE.parent
    assert commands_of(job)[-1] == command  # in particular, it allows no other skipped part
    assert upload in steps_using("upload-artifact", job)
    assert (upload["if"], upload["with"]["path"].split()[0]) == ("always()", logs)


def test_debian_jobs_have_the_programs_that_the_targets_do_not_install() -> None:
    [packages] = re.findall(r"apt-get install (.*)", PREPARE.read_text())
    assert {"binutils", "curl", "gcc", "make", "python3-venv"} <= {*packages.split()}
    assert steps_using("setup-node", yaml.safe_load(PREPARE.read_text())["runs"])
    assert steps_using("setup-micromamba", TEST["jobs"]["nightly"])


def test_a_release_waits_for_the_fixed_seeds_and_not_for_the_search() -> None:
    jobs = RELEASE["jobs"]
    assert ROOT / jobs["test"]["uses"] == WORKFLOWS[1]
    assert jobs["test"]["with"] == {"nightly": True}
    assert "nightly" in TEST[True]["workflow_call"]["inputs"]  # YAML 1.1 reads `on` as true
    needs = {name: job.get("needs") for name, job in jobs.items() if name != "test"}
    assert needs == {
        "build": "test",
        "containers": "test",
        "merge": ["build", "containers"],
        "github": "merge",
        "pypi": "github",
    }
    assert TEST[True]["schedule"]
    assert {name: job["if"] for name, job in TEST["jobs"].items() if "if" in job} == {
        "nightly": "github.event_name == 'schedule' || inputs.nightly",
        "search": "github.event_name == 'schedule'",
    }


def test_only_a_tag_publishes_and_pypi_needs_the_variable() -> None:
    assert RELEASE[True]["push"] == {"tags": ["v*"]}
    assert {name: job["if"] for name, job in RELEASE["jobs"].items() if "if" in job} == {
        "github": "github.event_name == 'push'",
        "pypi": "github.event_name == 'push' && vars.PUBLISH_TO_PYPI == 'true'",
    }
    [publish] = steps_using("pypi-publish", RELEASE["jobs"]["pypi"])
    assert "with" not in publish, "trusted publishing needs no password"


def test_only_jobs_without_a_checkout_can_write() -> None:
    assert TEST["permissions"] == {"contents": "read"}
    assert not any("permissions" in job for job in TEST["jobs"].values())
    assert {name: job["permissions"] for name, job in RELEASE["jobs"].items()} == {
        "test": {"contents": "read"},
        "build": {"contents": "read"},
        "containers": {"contents": "read"},
        "merge": {},
        "github": {"contents": "write"},
        "pypi": {"id-token": "write"},
    }
    assert not any(steps_using("checkout", RELEASE["jobs"][name]) for name in ("github", "pypi"))


def test_artifacts_of_one_run_have_different_names() -> None:
    names = [
        step["with"]["name"].replace("${{ matrix.arch }}", machine.get("arch", ""))
        for job in (*TEST["jobs"].values(), *RELEASE["jobs"].values())
        for machine in job.get("strategy", {}).get("matrix", {}).get("include", [{}])
        for step in steps_using("upload-artifact", job)
    ]
    assert len(names) == len(set(names))
    [download] = steps_using("download-artifact", RELEASE["jobs"]["merge"])
    merged = [name for name in names if fnmatch(name, download["with"]["pattern"])]
    assert merged == ["dist-x86_64", "dist-aarch64"]


@pytest.mark.ci
@pytest.mark.linux
def test_a_release_has_each_file_once_and_pypi_gets_only_the_plain_build(tmp_path: Path) -> None:
    built = {
        "ubuntu-24.04": built_on("x86_64", "amd64"),
        "ubuntu-24.04-arm": built_on("aarch64", "arm64"),
    }
    jobs = RELEASE["jobs"]
    machines = jobs["build"]["strategy"]["matrix"]["include"]
    merged = [name for one in machines for name in selected(one["files"], built[one["runner"]])]
    assert sorted([*merged, "SHA256SUMS"]) == sorted(set().union(*built.values()))
    (dist := tmp_path / "dist").mkdir()
    for name in merged:
        (dist / name).write_text(name)

    def merge(tag: str) -> int:
        script = "\n".join([f"GITHUB_REF_NAME={tag}", *commands_of(jobs["merge"])])
        return subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=False).returncode

    assert merge("v1.1") != 0
    assert merge("v1.0") == 0
    assert sorted((dist / "SHA256SUMS").read_text().split()[1::2]) == sorted(merged)
    uploads = [step["with"] for step in steps_using("upload-artifact", jobs["merge"])]
    files = [path.name for path in dist.iterdir()]
    artifacts = {upload["name"]: set(selected(upload["path"], files)) for upload in uploads}
    github, pypi = (artifacts[jobs[job]["steps"][0]["with"]["name"]] for job in ("github", "pypi"))
    assert github == set(files)
    assert pypi == {"kvraft-1.0.tar.gz", "kvraft-1.0-py3-none-any.whl"}


def test_the_package_description_has_no_relative_link_or_image(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("KVRAFT_COMPILED", raising=False)
    with patch("setuptools.setup") as setup:
        description = runpy.run_path(str(ROOT / "setup.py"))["description"]
    readme = (ROOT / "README.md").read_text("utf-8")
    assert setup.call_args.kwargs["long_description"] == description(readme)
    assert description("![A chart](a.png)\n\nSee [b](b.md#c).") == "See b (b.md)."
    absolute = "![A chart](https://example.com/a.png) [b](https://example.com)"
    assert description(absolute) == absolute


def test_a_release_needs_no_pip_outside_a_virtual_environment() -> None:
    """A distribution's Python may have pip only there."""
    for script in (ROOT / "packaging").rglob("*.sh"):
        assert " -m pip " not in script.read_text(), script
