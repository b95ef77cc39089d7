"""The backend `file` parses each version of a file once."""

import os

import pytest

from kvraft.layers.confd.backends import documents
from kvraft.layers.confd.backends.documents import Documents
from kvraft.layers.confd.backends.listing import BackendError


@pytest.fixture
def parsed(monkeypatch):
    names, parse = [], documents.parse

    def recording(path, data):
        names.append(os.path.basename(path))
        return parse(path, data)

    monkeypatch.setattr(documents, "parse", recording)
    return names


def test_only_a_changed_file_is_parsed_again(tmp_path, parsed):
    (tmp_path / "a").write_text("{z: 0, x: 1, w: 0}")
    last = tmp_path / "b"
    last.write_text("x: 2")
    backend = Documents([str(tmp_path)], "*")
    assert [backend.read(["/x"]).values for _ in range(3)] == [{"/x": "2"}] * 3
    before, status = backend.snapshot(["/x"]), last.stat()
    last.write_text("x: 3")
    os.utime(last, ns=(status.st_atime_ns, status.st_mtime_ns))
    assert backend.read(["/x"]).values == {"/x": "3"}
    assert before(["/x"]).values == {"/x": "2"}
    last.unlink()
    assert backend.read(["/x"]).values == {"/x": "1"}
    assert parsed == ["a", "b", "b"]


def test_invalid_file_is_parsed_once_and_fails_every_read(tmp_path, parsed):
    (tmp_path / "a").write_text("[1]")
    backend = Documents([str(tmp_path)], "*")
    for _ in range(3):
        with pytest.raises(BackendError, match="must be a map"):
            backend.read(["/"])
    assert parsed == ["a"]


def test_a_watch_notices_a_write_that_keeps_the_size_and_the_time(tmp_path):
    (path := tmp_path / "a").write_text("x: 1")
    status = path.stat()
    with Documents([str(path)], "*").follow(["/"], 0) as next_change:
        assert next_change(0) is None
        while path.stat().st_ctime_ns == status.st_ctime_ns:  # the kernel's clock is coarse
            path.write_text("x: 2")
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
        assert next_change(0) is not None
        assert path.read_text() == "x: 2"
        assert next_change(0) is None
