"""A destination that is a single mounted file of another user, as is common in containers."""

import os
import subprocess
from pathlib import Path

import pytest

from kvraft.layers.confd.update import RunSettings
from kvraft.lib.atomic_file import AtomicFile, FileError
from tests.layers.confd.fakes import FakeStore, resource, updater_for

pytestmark = [pytest.mark.ci, pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root")]

ROOT, OWNER, GROUP, WRITER = 0, 12, 34, 56


@pytest.fixture
def dest(tmp_path, monkeypatch):
    """The path is relative, because other users cannot enter the parents of `tmp_path`."""
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o777)
    path = Path("with space")
    path.write_text("the old text")
    os.chown(path, OWNER, GROUP)
    path.chmod(0o666)
    if subprocess.run(["mount", "--bind", path, path], check=False).returncode:
        pytest.skip("this user cannot mount")
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


def changes_in_two_runs(dest, user, **settings):
    config, store = resource(Path(), dest=str(dest), **settings), FakeStore({"/a": "new"})
    os.chmod(config.src, 0o644)
    listings = [store.read(config.store_keys)]
    # This run imports all modules, which the other user may be unable to read.
    updater_for(store, RunSettings(noop=True)).make((config,), listings)
    updater = updater_for(store)
    os.seteuid(user)
    try:
        for _ in range(2):
            updater.make((config,), listings)
    finally:
        os.seteuid(ROOT)
    return updater.changes


def state(path):
    status = path.stat()
    return path.read_text(), status.st_uid, status.st_gid, status.st_mode & 0o777


@pytest.mark.parametrize(
    ("user", "settings", "expected"),
    [
        (ROOT, {}, (OWNER, GROUP, 0o666)),
        (ROOT, {"uid": ROOT}, (ROOT, GROUP, 0o666)),
        (ROOT, {"gid": 7, "mode": 0o640}, (OWNER, 7, 0o640)),
        (OWNER, {"uid": 7, "gid": 7, "mode": 0o444}, (OWNER, GROUP, 0o444)),
        (WRITER, {}, (OWNER, GROUP, 0o666)),
        (WRITER, {"uid": WRITER, "mode": 0o666}, (OWNER, GROUP, 0o666)),
    ],
)
def test_mounted_file_changes_once(dest, user, settings, expected):
    assert changes_in_two_runs(dest, user, **settings) == 1
    assert state(dest) == ("new", *expected)


def test_content_stays_if_the_mode_cannot_be_set(dest):
    with pytest.raises(FileError, match="not permitted; remove the setting mode"):
        changes_in_two_runs(dest, WRITER, mode=0o600)
    assert state(dest) == ("the old text", OWNER, GROUP, 0o666)


def test_link_to_a_mounted_file_is_replaced_like_any_file_of_another_user(dest):
    dest.write_text("new")
    (link := Path("link")).symlink_to(dest)
    assert changes_in_two_runs(link, ROOT) == 1
    assert (link.stat().st_uid, dest.stat().st_uid) == (ROOT, OWNER)


def test_only_confd_changes_the_owner_of_a_mounted_file(dest):
    with AtomicFile(str(dest)) as staged:
        staged.fill(b"new", 0o644, ROOT, ROOT)
        staged.replace()
    assert state(dest) == ("new", OWNER, GROUP, 0o644)
