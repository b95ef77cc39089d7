"""TOML parsing: encodings, line endings and error messages."""

import pytest

from kvraft.layers.confd import toml
from kvraft.layers.confd.toml import MAX_FILE_BYTES, TomlError

TEXT = '[template]\nsrc = "a.tmpl"\nkeys = [\n  "/a",\n]\nuid = 3'


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode() + b"\n",
        TEXT.encode("utf-8-sig"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "  \n").encode() + b"  \r\n\r\n",
        TEXT.replace("src", "SRC").replace("template", "Template").encode(),
    ],
)
def test_parsing_ignores_bom_line_endings_and_key_case(data):
    table = toml.parse(data).table("template")
    assert (table.string("src"), table.strings("keys")) == ("a.tmpl", ("/a",))
    assert table.integer("uid", -1) == 3


def test_exact_key_case_takes_precedence():
    assert toml.parse(b'a = "1"\nA = "2"').string("a") == "1"
    assert toml.parse(b'A = "2"\na = "1"').string("a") == "1"


def test_missing_keys_return_defaults():
    table = toml.parse(b"").table("template")
    assert (table.string("a"), table.strings("b"), table.boolean("c")) == ("", (), False)
    assert table.integer("d", 7) == 7
    assert "a" not in table


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b'\n[template\nsrc = "a"', "line 2: Expected"),
        (b'a = 1\nb = "x', "line 2: "),
        (b"a = 1\na = 2\n", "line 2: Cannot overwrite a value"),
        (b"a = 1\nb = '\xff'", "line 2: invalid UTF-8"),
        (b"a = " + b"[" * 5000, "nested too deeply"),
        (b"a = 1\nmode = 0644  # all may read\n", '^line 2: .*; write mode = "0644"$'),
        (b"dest = /etc/nginx.conf\r\n", '^line 1: .*; write dest = "/etc/nginx.conf"$'),
        (b"watch = yes", "^line 1: .*; write watch = true$"),
        (b"keys = [/a, /b]", '^line 1: .*; write keys = ["/a", "/b"]$'),
        (b"keys = [", "^line 1: Invalid value$"),
        (b"a = 1\na = 2", "^line 2: Cannot overwrite a value$"),
    ],
)
def test_bad_syntax_names_the_line(data, message):
    with pytest.raises(TomlError, match=message.replace("[", r"\[")):
        toml.parse(data)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda t: t.string("mode"), "line 2: mode: toml: .* type int64 into a Go string"),
        (lambda t: t.string("zero"), "line 7: zero: must not contain a NUL byte"),
        (lambda t: t.integer("uid", 0), "line 3: uid: toml: .* string into a Go integer"),
        (lambda t: t.integer("noop", 0), "line 4: noop: toml: .* bool into a Go integer"),
        (lambda t: t.boolean("uid"), "line 3: uid: toml: .* string into a Go bool"),
        (lambda t: t.strings("uid"), r'line 3: uid: toml: .* \(write uid = \["..."\]\)'),
        (lambda t: t.strings("keys"), "line 5: keys: toml: .* type int64 into a Go string"),
        (lambda t: t.table("uid"), "line 3: uid: toml: .* string into a Go struct"),
        (lambda t: t.string("day"), "line 6: day: toml: .* type datetime"),
    ],
)
def test_type_error_names_the_line_and_the_fix(call, message):
    text = '# a\nmode = 600\nuid = "0"\nnoop = true\nkeys = [1]\nday = 2026-01-01\nzero = "\\u0000"'
    table = toml.parse(text.encode())
    with pytest.raises(TomlError, match=message):
        call(table)


def test_oversized_file_is_rejected(tmp_path):
    file = tmp_path / "a.toml"
    file.write_bytes(b"#" * (MAX_FILE_BYTES + 1))
    with pytest.raises(TomlError, match="longer than"):
        toml.load(str(file))
