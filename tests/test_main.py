"""kvraft/main.py: subcommand dispatch, and the modules that are imported at startup."""

import gc
import os
import re
import subprocess
from pathlib import Path

import pytest

from jepsen_like.cluster import released
from jepsen_like.cluster.members import KVRAFT, Cluster
from kvraft import __version__
from kvraft.main import main
from kvraft.server.bootstrap import server_flags


@pytest.fixture(autouse=True)
def _restore_the_collector():
    """`main` disables it, since it expects to own the process."""
    yield
    gc.enable()


@pytest.mark.parametrize(
    ("arguments", "first_line"),
    [
        (["version"], "etcd Version: 2.3.8"),
        (["help"], server_flags.USAGE.splitlines()[0]),
        (["help", "verify"], "usage: kvraft verify"),
        (["help", "dev"], "usage: kvraft dev"),
    ],
)
def test_help_and_version_work_as_subcommands(
    arguments: list[str], first_line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exit_info:
        main(arguments)
    assert not exit_info.value.code
    out, err = capsys.readouterr()
    assert out.startswith(first_line)
    assert err == ""


def test_unknown_subcommand_prints_a_hint_on_a_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def last_error_line(*arguments: str) -> str:
        with pytest.raises(SystemExit) as exit_info:
            main(list(arguments))
        assert exit_info.value.code == 1
        return capsys.readouterr().err.splitlines()[-1]

    assert "is not a valid flag" in last_error_line("dve")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert last_error_line("dve", "--nodes", "1") == 'hint: did you mean "kvraft dev --nodes 1"?'
    assert last_error_line("zzz").startswith('hint: "kvraft dev" starts a development cluster')


# Makes Python print the name of each module that it imports.
TRACE_IMPORTS = {"PYTHONPROFILEIMPORTTIME": "1"}


def loaded(written: str) -> set[str]:
    return {line.rpartition("|")[2].strip() for line in written.splitlines()}


def test_the_changelog_has_this_version_and_the_previous_release() -> None:
    changelog = (released.ROOT / "CHANGELOG.md").read_text("utf-8")
    assert re.findall(r"^## (\d\S+)", changelog, re.MULTILINE) == [__version__, released.PREVIOUS]
    assert f"Commit `{released.COMMIT}`" in changelog


@pytest.mark.ci
def test_the_version_is_printed_without_loading_the_server() -> None:
    command = (*KVRAFT, "--version")
    done = subprocess.run(
        command, env=os.environ | TRACE_IMPORTS, capture_output=True, text=True, check=True
    )
    modules = loaded(done.stderr)
    assert done.stdout.startswith("etcd Version: 2.3.8\n")
    assert "kvraft.lib.versions" in modules
    assert not modules.intersection(
        ("kvraft.lib.program", "kvraft.server.bootstrap", "asyncio", "logging")
    )


@pytest.mark.ci
def test_member_does_not_import_optional_modules_at_startup(tmp_path: Path) -> None:
    """Rarely used modules are imported on demand, to keep startup fast."""
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (member,) = cluster.members
        member.environment = TRACE_IMPORTS
        cluster.start()
        modules = loaded(member.log_file.read_text())
    assert "kvraft.server.lifecycle" in modules
    unused = (
        "aiohappyeyeballs aiohttp bcrypt email encodings.idna http.client"
        " platform prometheus_client rich kvraft.server.api.profiling kvraft.client"
        " kvraft.server.discovery"
        " kvraft.lib.go.gojson kvraft.server.proxy kvraft.server.bootstrap.force_new_cluster"
        " kvraft.server.bootstrap.running_cluster kvraft.tools"
    )
    assert not modules.intersection(unused.split())


@pytest.mark.ci
def test_member_imports_at_startup_what_a_snapshot_and_its_end_need(tmp_path: Path) -> None:
    """An import on the event loop would wait for a disk that is busy with the snapshot's file."""
    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (member,) = cluster.members
        member.environment, member.extra_flags = TRACE_IMPORTS, ("--enable-v3",)
        cluster.start()
        modules = loaded(member.log_file.read_text())
    assert modules >= {"kvraft.core.storage.etcd_snapshot", "kvraft.lib.system.heap", "ctypes"}


@pytest.mark.ci
def test_backup_and_restore_import_only_the_modules_that_they_use(tmp_path: Path) -> None:
    def modules_of(*words: str | Path) -> set[str]:
        command, environment = (*KVRAFT, *words), os.environ | TRACE_IMPORTS
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
        return loaded(done.stderr)

    with Cluster(KVRAFT, 1, tmp_path) as cluster:
        (member,) = cluster.start().members
        modules = modules_of("backup", "--endpoint", member.client_url, "--out", tmp_path / "file")
    assert "kvraft.tools.admin.download" in modules
    assert not modules.intersection(("asyncio", "kvraft.tools.admin.new_cluster"))
    modules = modules_of("restore", tmp_path / "file", "--data-dir", tmp_path / "restored")
    assert "kvraft.tools.admin.new_cluster" in modules
    assert "kvraft.tools.admin.key_copy" not in modules
