"""macOS and Windows, imitated by hiding what they lack. `make wine` runs a real Windows Python."""

import errno
import os
import re
import runpy
import socket
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvraft.lib import system

ROOT = Path(__file__).parents[3]
SUITE = ROOT / "tests/system/portable"

imitating = pytest.mark.linux
each_system = pytest.mark.parametrize("platform", ["darwin", "win32"])


def run_suite(platform, name, directory):
    """Run one file of the portable tests; with no other plugins, pytest starts much faster."""
    paths = [ROOT / "tests/support/other_system", os.environ.get("PYTHONPATH"), ROOT]
    environment = os.environ | {
        "OTHER_SYSTEM": platform,
        "PYTHONPATH": os.pathsep.join(map(str, filter(None, paths))),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    options = "-q --noconftest --assert=plain -p kvraft.testing.plugin -p no:cacheprovider -c"
    command = [sys.executable, "-m", "pytest", *options.split(), os.devnull, SUITE / name]
    command += ["--rootdir", SUITE, "--basetemp", directory]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.ci
@imitating
@each_system
def test_library_works_without_the_features_of_linux(platform, tmp_path):
    run_suite(platform, "test_library.py", tmp_path)


@pytest.mark.ci
@imitating
@each_system
def test_commands_work_or_explain_what_they_need(platform, tmp_path):
    run_suite(platform, "test_commands.py", tmp_path)


@pytest.mark.linux
def test_file_is_marked_in_use(tmp_path):
    with open(tmp_path / "wal", "wb") as ours, open(tmp_path / "wal", "wb") as theirs:
        system.mark_in_use(ours.fileno())
        with pytest.raises(BlockingIOError):
            os.lockf(theirs.fileno(), os.F_TLOCK, 0)


@pytest.mark.linux
def test_boot_time_includes_suspended_time(monkeypatch):
    monkeypatch.setattr(time, "clock_gettime", {time.CLOCK_BOOTTIME: 12.5}.get)
    assert system.boot_time() == 12.5


@pytest.mark.linux
def test_unacknowledged_data_times_out():
    with socket.socket() as sock:
        system.enable_keepalive(sock, unacknowledged_ms=5000)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 5000


def test_only_one_module_detects_the_system():
    detection = re.compile(r"sys\.platform(?!\})|os\.name\b|platform\.system")
    found = [path for path in ROOT.glob("kvraft*/**/*.py") if detection.search(path.read_text())]
    assert found == [ROOT / "kvraft/lib/system/__init__.py"]


@pytest.mark.parametrize("number", [None, errno.ENOTSUP, errno.EIO])
def test_macos_flushes_the_drive_cache_where_the_file_system_can(monkeypatch, number):
    calls = []

    def fcntl(handle, command):
        calls.append(command)
        if number:
            raise OSError(number, os.strerror(number))

    monkeypatch.setitem(sys.modules, "fcntl", SimpleNamespace(fcntl=fcntl, F_FULLFSYNC="full"))
    monkeypatch.setattr(os, "fsync", lambda handle: calls.append("plain"))
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        sync_data = runpy.run_path(system.__file__)["sync_data"]
    if number == errno.EIO:  # after a failed sync, a second one may report success wrongly
        with pytest.raises(OSError, match="Input/output error"):
            sync_data(3)
    else:
        sync_data(3)
    assert calls == (["full", "plain"] if number == errno.ENOTSUP else ["full"])


@pytest.mark.ci
@pytest.mark.linux
@pytest.mark.parametrize("given", [{}, {b"LC_CTYPE": b"C"}, {b"LC_CTYPE": b"C.UTF-8"}])
def test_children_get_the_locale_that_the_process_was_started_with(given):
    program = "from kvraft.lib import system; print(system.child_environ().get(b'LC_CTYPE'))"
    shown = subprocess.check_output([sys.executable, "-c", program], env=given, text=True)
    assert shown == f"{given.get(b'LC_CTYPE')}\n"
