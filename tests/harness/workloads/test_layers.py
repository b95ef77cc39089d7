"""Which files are whole, and what two kinds of templates make of the same keys."""

from __future__ import annotations

from pathlib import Path

import pytest

from jepsen_like.workloads.confd import ReadFile, is_whole, text_of

WHOLE = text_of({"k1": "a", "k0": "b"})


def test_the_text_of_some_keys_and_of_none_is_whole() -> None:
    assert WHOLE.startswith("/k0=b\n/k1=a\n")
    assert is_whole(WHOLE)
    assert is_whole(text_of({}))


@pytest.mark.parametrize("text", ["", WHOLE[:-1], WHOLE[:2000], WHOLE + WHOLE])
def test_a_part_is_not_whole(text: str) -> None:
    assert not is_whole(text)


def test_a_file_that_is_replaced_may_be_read_on(tmp_path: Path) -> None:
    path, fresh = tmp_path / "file", tmp_path / "fresh"
    path.write_text(WHOLE)
    file = ReadFile(path)
    assert file.read() == ""
    fresh.write_text(text_of({}))
    fresh.rename(path)
    assert (file.read(), file.versions) == ("", 2)
    file.close()


def test_a_file_that_is_written_in_place_is_told(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text(WHOLE)
    file = ReadFile(path)
    file.read()
    path.write_text(text_of({}))
    assert "changed under its reader" in file.read()
    path.unlink()
    assert "was changed" in file.read()
    file.close()
    assert "was gone" in file.read()
