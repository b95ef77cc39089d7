"""Key files and templates that need too much memory."""

import os

import pytest

from kvraft.layers.confd.backends import documents
from kvraft.layers.confd.backends.listing import BackendError
from kvraft.layers.confd.functions.keys import Keys
from kvraft.layers.confd.renderer import Renderer, RenderingError


def exhaust_memory(*arguments):
    raise MemoryError


def test_key_file_that_is_too_large_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr(documents, "parse", exhaust_memory)
    path = tmp_path / "keys"
    path.touch()
    backend = documents.Documents([str(path)], "*")
    with pytest.raises(BackendError, match="keys: out of memory"):
        backend.read(["/"])
    os.truncate(path, documents.MAX_FILE_BYTES + 1)
    with pytest.raises(BackendError, match="keys: the file is larger than 256 MiB"):
        backend.read(["/"])


@pytest.mark.parametrize(("name", "text"), [("a", '{{getv "/a"}}'), ("a.j2", '{{getv("/a")}}')])
def test_template_that_exhausts_memory_is_named(tmp_path, monkeypatch, name, text):
    monkeypatch.setattr(Keys, "value", exhaust_memory)
    (tmp_path / name).write_text(text)
    with pytest.raises(RenderingError, match=f"^template: {name}: out of memory$") as raised:
        Renderer(str(tmp_path / name), Keys({})).render()
    assert raised.value.__context__ is None
