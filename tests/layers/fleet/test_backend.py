"""The choice of a backend, and errors where none can work."""

import sys

import pytest

from kvraft.layers.fleet.main import NoBackend, open_backend
from kvraft.layers.fleet.process.backend import ProcessBackend
from kvraft.layers.fleet.settings import BackendKind
from kvraft.layers.fleet.systemd.backend import SystemdBackend


def test_systemd_is_refused_where_it_does_not_run(tmp_path):
    with pytest.raises(NoBackend, match="systemd does not run this machine: .*=process"):
        open_backend(BackendKind.SYSTEMD, str(tmp_path), "a1", booted=str(tmp_path / "none"))


@pytest.mark.parametrize(("booted", "backend"), [(".", SystemdBackend), ("no", ProcessBackend)])
def test_systemd_is_taken_where_it_runs(tmp_path, booted, backend):
    units, booted = str(tmp_path / "units"), str(tmp_path / booted)
    assert isinstance(open_backend(BackendKind.AUTO, units, "a1", booted=booted), backend)


def test_a_missing_library_is_named_with_the_way_to_get_it(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "dbus_fast", None)
    with pytest.raises(NoBackend, match=r"-m pip install dbus-fast"):
        open_backend(BackendKind.AUTO, str(tmp_path), "a1", booted=str(tmp_path))
