"""`-diff` on large files of similar blocks, and its errors."""

import pytest

from kvraft.errors import CallerError
from kvraft.layers.confd.preview import diff_files

pytestmark = pytest.mark.ci

BLOCK = "server {\n  name s%d;\n  location / {\n    proxy_pass 10.0.0.%d:%d;\n  }\n}\n"


@pytest.mark.parametrize("changed", [[250], range(3, 500, 7)])
def test_only_changed_lines_are_marked(tmp_path, changed):
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_text("".join(BLOCK % (n, n % 9, 80) for n in range(500)))
    new.write_text("".join(BLOCK % (n, n % 9, 80 + (n in changed)) for n in range(500)))
    lines = diff_files(str(old), str(new)).splitlines()[2:]
    assert sum(line[0] in "+-" for line in lines) == 2 * len(changed)


def test_binary_content_is_shown_without_control_characters(tmp_path):
    (tmp_path / "new").write_bytes(b"\0\x1b\xff\n")
    last = diff_files(str(tmp_path / "old"), str(tmp_path / "new")).splitlines()[-1]
    assert last.startswith("+")
    assert last.isprintable()


def test_failure_of_diff_is_an_error(tmp_path, monkeypatch):
    old, new = str(tmp_path / "old"), str(tmp_path / "new")
    with pytest.raises(CallerError, match=r"cannot compare .*No such file"):
        diff_files(old, new)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(CallerError, match="cannot run the program diff"):
        diff_files(old, new)
