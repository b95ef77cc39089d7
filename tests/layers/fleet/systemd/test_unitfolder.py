"""The files of a machine's units."""

import logging

from kvraft.layers.fleet.systemd.backend import UnitFileDirectory
from kvraft.layers.fleet.unit_file import parse

UNIT = parse("[Service]\nExecStart=/bin/echo café 中\n")


def test_a_unit_is_found_by_the_hash_that_it_has_in_the_fleet(tmp_path):
    files = UnitFileDirectory(str(tmp_path / "new" / "units"))
    assert files.hashes() == {}
    files.write("a.service", UNIT)
    assert files.hashes() == {"a.service": UNIT.hash}
    assert (tmp_path / "new/units/a.service").stat().st_mode & 0o777 == 0o644
    files.remove("a.service")
    files.remove("a.service")
    assert not files.has("a.service")


def test_other_files_are_logged_once(tmp_path, caplog):
    (tmp_path / "notes.txt").touch()
    (tmp_path / "folder.service").mkdir()
    files = UnitFileDirectory(str(tmp_path))
    with caplog.at_level(logging.WARNING):
        assert files.hashes() == files.hashes() == {}
    assert caplog.messages == [
        f"Found unrecognized file in {tmp_path}/{name}, ignoring"
        for name in ("folder.service", "notes.txt")
    ]
