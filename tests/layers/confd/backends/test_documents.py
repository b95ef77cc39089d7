"""The file backend: keys from YAML files, with values formatted as in confd."""

import pytest

from kvraft.layers.confd.backends import documents
from kvraft.layers.confd.backends.documents import Documents, parse
from kvraft.layers.confd.backends.listing import BackendError, Change, Closed


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("text", "text"),
        ("'0644'", "0644"),
        ("42", "42"),
        ("-0", "0"),
        ("yes", "true"),
        ("false", "false"),
        ("1.50", "1.5"),
        ("1.0e+3", "1000"),
        ("1.0e-7", "0.0000001"),
        ("-0.0", "-0"),
        (".inf", "+Inf"),
        ("2016-01-02", "2016-01-02"),
        ("0644", "420"),
        ("08", "8"),
        ("1.0e+21", "1000000000000000000000"),
        ("18446744073709551615", "18446744073709551615"),
        ("2222:22", "2222:22"),
        ("0o17", "15"),
        ("!!binary aGk=", "hi"),
        ("!vault x", "x"),
        ('""', ""),
        ("é", "é"),
    ],
)
def test_scalars_are_formatted_as_in_confd(text, value):
    assert parse("a.yaml", f"a: {text}".encode()) == {"/a": value}


@pytest.mark.parametrize(
    "digits", ["108234567890123456789", "-9223372036854775809", "098765432109876543", "9" * 400]
)
def test_long_integer_keeps_its_digits(digits):
    assert parse("a.yaml", f"a: {digits}".encode()) == {"/a": digits}


def test_maps_and_lists_are_flattened_to_key_paths():
    text = "app: {list: [a, {b: c}], none: null, empty: {}, nothing: []}\n1: x\ny: x\n/b/: x\n"
    found = {"/app/list/0": "a", "/app/list/1/b": "c", "/1": "x", "/y": "x", "/b": "x"}
    assert parse("a.yaml", text.encode()) == found
    assert parse("a.yaml", text.replace("\n", "\r\n").encode("utf-8-sig")) == found
    assert parse("a.yaml", text.encode("utf-16")) == found
    assert parse("a.json", b'{"a": {"b": 1}}') == {"/a/b": "1"}
    assert parse("a.yaml", b"a: {b: 1}\na: {c: 1}\n---\nd: 1") == {"/a/c": "1"}
    assert parse("a.yaml", b"") == {}


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"a: 1\nb: ]", "a.yaml: line 2: did not find expected node content"),
        (b" a: 1\nb: 2", "a.yaml: line 2: the document has ended"),
        (b"- a", "a.yaml: the top level of the document must be a map"),
        (b"a", "a.yaml: the top level of the document must be a map"),
        (b"a: &a [*a]", "a.yaml: line 1: the value of &a contains itself"),
        ("a: é".encode("latin-1"), "a.yaml: line 1: invalid UTF-8"),
    ],
)
def test_invalid_document_raises_backend_error(data, message):
    with pytest.raises(BackendError, match=message):
        parse("a.yaml", data)


def test_second_document_gets_one_warning(tmp_path, caplog):
    (tmp_path / "a.yaml").write_text("a: 1\n---\na: [")
    (tmp_path / "b.yaml").write_text("---\nb: 1\n---\n")
    backend = Documents([str(tmp_path)], "*")
    for _ in range(2):
        assert backend.read(["/"]).values == {"/a": "1", "/b": "1"}
    (warning,) = caplog.messages
    assert "a.yaml: line 2: only the first document is read" in warning


def test_value_count_and_total_key_length_are_limited(monkeypatch):
    monkeypatch.setattr(documents, "MAX_FILE_VALUES", 50)
    monkeypatch.setattr(documents, "MAX_KEYS_CHARS", 5000)
    text = "a: &a [1, 1, 1, 1]\nb: &b [*a, *a, *a, *a]\nc: [*b, *b, *b, *b]"
    with pytest.raises(BackendError, match="line 3: the document has more than 50 values"):
        parse("a.yaml", text.encode())
    with pytest.raises(BackendError, match="the total length of its keys exceeds 5000 characters"):
        parse("a.yaml", f"{'k' * 1000}: [1, 1, 1, 1, 1, 1]".encode())


def test_later_files_take_precedence_and_directories_are_searched(tmp_path):
    directory = tmp_path / "folder"
    (directory / "sub").mkdir(parents=True)
    (directory / "a.yaml").write_text("app: {a: 1, b: 1}")
    (directory / "sub" / "b.yaml").write_text("app: {b: 2}")
    (directory / "c.txt").write_text("[")
    last = tmp_path / "last.yaml"
    last.write_text("app: {c: 3}\nother: 1")
    backend = Documents([str(directory), str(last)], "*.yaml")
    assert backend.read(["/app"]).values == {"/app/a": "1", "/app/b": "2", "/app/c": "3"}
    assert Documents([], "*").read(["/app"]).values == {}
    with pytest.raises(BackendError, match="none.yaml: No such file"):
        Documents([str(tmp_path / "none.yaml")], "*").read(["/app"])


def test_modified_or_deleted_file_triggers_resync(tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("a: 1")
    backend = Documents([str(tmp_path)], "*")
    with backend.follow(["/a"], 0) as next_change:
        assert next_change(0) is None
        file.write_text("a: 10")
        assert next_change(0) == Change(0, is_resync=True)
        assert next_change(0) is None
        file.unlink()
        assert next_change(None) == Change(0, is_resync=True)
        backend.close()
        with pytest.raises(Closed):
            next_change(None)
