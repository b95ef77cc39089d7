"""Reading a whole file up to a limit."""

import pytest

from kvraft.lib.input_file import FileTooLarge, read_file

LIMIT = 2 << 20


def test_file_may_reach_the_limit(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"x" * LIMIT)
    assert len(read_file(str(path), LIMIT)) == LIMIT
    with pytest.raises(FileTooLarge):
        read_file(str(path), LIMIT - 1)


@pytest.mark.unix
def test_endless_file_is_rejected():
    with pytest.raises(FileTooLarge, match="larger than 2 MiB"):
        read_file("/dev/zero", LIMIT)
