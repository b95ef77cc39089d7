"""The files of a machine's units."""

import logging

from kvraft.layers.fleet.systemd.backend import UnitFolder
from kvraft.layers.fleet.unit_file import parse

UNIT = parse("[Service]\nExecStart=/bin/echo café 中\n")


def test_a_unit_is_found_by_the_hash_that_it_has_in_the_fleet(tmp_path):
    folder = UnitFolder(str(tmp_path / "new" / "units"))
    assert folder.hashes() == {}
    folder.write("a.service", UNIT)
    assert folder.hashes() == {"a.service": UNIT.hash}
    assert (tmp_path / "new/units/a.service").stat().st_mode & 0o777 == 0o644
    folder.remove("a.service")
    folder.remove("a.service")
    assert not folder.has("a.service")


def test_other_files_are_logged_once(tmp_path, caplog):
    (tmp_path / "notes.txt").touch()
    (tmp_path / "folder.service").mkdir()
    folder = UnitFolder(str(tmp_path))
    with caplog.at_level(logging.WARNING):
        assert folder.hashes() == folder.hashes() == {}
    assert caplog.messages == [
        f"Found unrecognized file in {tmp_path}/{name}, ignoring"
        for name in ("folder.service", "notes.txt")
    ]
