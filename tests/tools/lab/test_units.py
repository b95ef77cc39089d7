"""The unit files of a lab's host."""

from __future__ import annotations

import os

import pytest

from kvraft.tools.lab import systemctl


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    places = tuple(str(tmp_path / name) for name in ("etc", "run"))
    for place in places:
        os.mkdir(place)
    monkeypatch.setattr(systemctl, "UNIT_DIRS", places)


def write(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)


def test_a_unit_with_its_drop_ins(tmp_path):
    write(tmp_path / "run" / "a.service", "[Service]\nExecStart=/bin/run\n")
    write(tmp_path / "etc" / "a.service", "[Service]\nExecStart=/bin/etc\n")
    write(tmp_path / "run" / "a.service.d" / "20-b.conf", "[Service]\nEnvironment=B=1\n")
    write(tmp_path / "run" / "a.service.d" / "10-a.conf", "[Service]\nEnvironment=A=run\n")
    write(tmp_path / "etc" / "a.service.d" / "10-a.conf", "[Service]\nEnvironment=A=etc\n")
    write(tmp_path / "etc" / "a.service.d" / "notes", "[Service]\nEnvironment=C=1\n")
    file = systemctl.find_unit("a.service")
    assert file.values("Service", "ExecStart") == ["/bin/etc"]
    assert file.values("Service", "Environment") == ["A=etc", "B=1"]


def test_instances_have_the_file_of_their_template(tmp_path):
    write(tmp_path / "etc" / "a@.service", "[Service]\nExecStart=/bin/a %i\n")
    assert systemctl.find_unit("a@1.service") is not None
    assert "a@.service" not in systemctl.known_units()


def test_settings_for_a_unit_of_the_system(tmp_path):
    write(tmp_path / "run" / "etcd2.service.d" / "20.conf", "[Service]\nEnvironment=ETCD_NAME=a\n")
    file = systemctl.find_unit("etcd2.service")
    assert file.values("Service", "ExecStart") == ["/usr/bin/etcd2"]
    assert file.values("Service", "Environment")[-1] == "ETCD_NAME=a"


def test_what_is_masked_or_missing(tmp_path):
    (tmp_path / "etc" / "fleet.service").symlink_to("/dev/null")
    assert systemctl.unit_text("fleet.service") == ""
    assert systemctl.find_unit("fleet.service") is None
    assert systemctl.unit_text("b.service") is None
