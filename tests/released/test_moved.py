"""Modules that have moved stay importable under the paths that releases used."""

import logging
import pickle
import subprocess
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest

from jepsen_like.cluster import released
from kvraft._moved import MOVED, current_name

ROOT = Path(__file__).parents[2]
DELETED = {"kvraft.types"}  # private, and nothing imported it


def run(program, cwd=ROOT):
    words = [sys.executable, "-W", "error", "-c", program]
    done = subprocess.run(words, cwd=cwd, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.released
@pytest.mark.ci
@pytest.mark.parametrize("release", ["0.3.0", "0.4.0"])
def test_every_module_of_a_release_can_be_imported(release):
    commit = released.RELEASES[release]
    listing = released.git("ls-tree", "-r", "--name-only", commit, "kvraft", "kvraft_cli")
    paths = [path for path in listing.stdout.decode().split() if path.endswith(".py")]
    names = {path[:-3].removesuffix("/__init__").replace("/", ".") for path in paths} - DELETED
    assert len(names) > 400
    run(f"""if True:
        from importlib import import_module
        from kvraft._moved import current_name
        for name in {sorted(name for name in names if not name.endswith("__main__"))}:
            assert import_module(name) is import_module(current_name(name)), name
    """)


def test_each_moved_entry_maps_an_unused_path_to_an_existing_module():
    for old, new in MOVED.items():
        path = ROOT.joinpath(*old.split("."))
        assert not path.with_suffix(".py").exists(), old
        assert not (path / "__init__.py").exists(), old
        assert current_name(new) == new
        assert find_spec(new), old


def test_each_form_of_import_works_in_a_new_process():
    run("""if True:
        from kvraft.raft.core import RaftCore
        from kvraft import clock, raft
        from kvraft.auth import store
        import kvraft.store.machine
        assert raft.RaftCore is RaftCore is kvraft.core.raft.RaftCore
        assert kvraft.store.machine.__spec__.name == "kvraft.core.store.machine"
        assert clock is kvraft.lib.clock
    """)


def test_a_directory_left_by_an_upgrade_does_not_hide_a_module(tmp_path):
    """Git and dpkg leave a removed package's `__pycache__`, which makes a namespace package."""
    (tmp_path / "raft" / "__pycache__").mkdir(parents=True)
    run(f"import kvraft; kvraft.__path__.append({str(tmp_path)!r}); from kvraft.raft import Role")


def test_old_names_are_attributes_of_the_package():
    run("import kvraft; kvraft.Node; kvraft.store.machine; assert not hasattr(kvraft, 'nothing')")


def test_a_later_import_hook_loads_no_second_copy():
    """pytest, for one, puts its own hook first."""
    run("""if True:
        import sys, importlib.machinery, kvraft
        sys.meta_path.insert(0, importlib.machinery.PathFinder)
        import kvraft.store.machine, kvraft.core.store.machine
        assert sys.modules["kvraft.store.machine"] is sys.modules["kvraft.core.store.machine"]
    """)


def test_other_import_hooks_keep_their_positions():
    run("""if True:
        import sys
        Hook = type("Hook", (), {"find_spec": lambda *_: None})
        sys.meta_path.insert(0, earlier := Hook())
        import kvraft
        sys.meta_path.insert(0, later := Hook())
        import kvraft.store.machine
        assert sys.meta_path[:2] == [later, earlier]
    """)


def test_a_missing_module_is_reported_as_missing():
    with pytest.raises(ModuleNotFoundError, match="kvraft.raft.nothing"):
        import_module("kvraft.raft.nothing")


def test_a_pickle_that_names_an_old_path_loads():
    from kvraft.core.store.machine import Machine

    assert pickle.loads(b"ckvraft.store.machine\nMachine\n.") is Machine


@pytest.mark.parametrize("name", ["claim", "lease", "lockqueue"])
def test_loggers_that_are_named_after_modules_keep_their_names(name):
    import_module(f"kvraft.client.{name}")
    assert f"kvraft.client.{name}" in logging.root.manager.loggerDict
