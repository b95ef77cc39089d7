"""Files of settings, as people save them."""

import json

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from kvraft_cli.mirror.settings_file import MAX_FORM_BYTES, BadSettings, parse


def files(text, is_json=False, as_tree=False):
    data = text.encode() if isinstance(text, str) else text
    tree = parse(data, "/s", is_json=is_json, as_tree=as_tree).tree
    return {key[3:]: entry.value for key, entry in tree.items() if not entry.is_dir}


def test_values_stay_what_the_file_says():
    text = 'launch: 2027-03-01\nv: "1.10"\nip: 10.0.0.7\nn: 1.10\non: True\nl: [a, {b: ~}]\n'
    assert files(text) == {
        "launch": '"2027-03-01"',
        "v": '"1.10"',
        "ip": '"10.0.0.7"',
        "n": "1.10",
        "on": "true",
        "l": '["a", {"b": null}]',
    }
    assert files(f"{text}/a/b: NO\nmode: 0644", as_tree=True) == {
        "launch": "2027-03-01",
        "v": "1.10",
        "ip": "10.0.0.7",
        "n": "1.10",
        "on": "True",
        "l/0": "a",
        "a/b": "NO",
        "mode": "0644",
    }


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_encodings_line_endings_comments_and_blanks_do_not_matter(encoding, newline):
    def saved(text):
        return text.replace("\n", newline).encode(encoding)

    wanted = {"a": "é\n", "b": "1"}
    assert files(saved("\n# note\n---\na: |\n  é\n\nb: 1  # note\n\n"), as_tree=True) == wanted
    assert files(saved('\n{\n\t"a": "é\\n",\n\t"b": 1\n}\n'), True, True) == wanted
    assert files(saved("\n# nothing\n")) == files(saved("\n"), True) == {}


def test_json_means_the_same_under_any_name():
    text = '{"a": 1.0E7, "b": 5e8, "c": "x \u2028 y"}'
    assert (
        files(text) == files(text, is_json=True) == {"a": "1.0e7", "b": "5e8", "c": '"x \u2028 y"'}
    )
    assert files('{"a": 5e8, b: c}  # YAML') == {"a": '"5e8"', "b": '"c"'}
    assert files('{"a": //host/share}') == {"a": '"//host/share"'}


@pytest.mark.parametrize(
    "text",
    [
        "base: &base {a: 1, b: 1}\nweb: &web\n  a: 2\n  <<: *base\neu: {<<: *web}",
        "web: &web\n  <<: &base\n    a: 1\n    b: 1\n  a: 2\neu: {<<: *web}",
        "base: &base {a: 1, b: 1}\nweb: &web\n  !!merge <<: *base\n  a: 2\neu: {<<: *web}",
        "{base: &base {a: 1, b: 1}, web: &web {<<: *base, a: 2}, eu: {<<: *web}}",
    ],
)
def test_own_names_override_merged_ones(text):
    found = files(text)
    assert json.loads(found["web"]) == json.loads(found["eu"]) == {"a": 2, "b": 1}


@pytest.mark.parametrize(
    ("text", "options", "error"),
    [
        ("a: {b: no}", {}, "/s/a.b: no is ambiguous"),
        ("a: 0644", {}, "0644 is ambiguous"),
        ("a: 1\na: 2", {}, "line 2: .* occurs twice in one map, first in line 1"),
        ("<<: {a: 1, a: 2}\na: 3", {}, "occurs twice"),
        ('{"a": 1, "a": 2}', {"is_json": True}, "occurs twice"),
        ("a: 1\na/b: 2", {"as_tree": True}, "two entries need the key /s/a"),
        ("a/b: 1\na: 2", {"as_tree": True}, "two entries need the key /s/a"),
        ("../a: 1", {"as_tree": True}, "invalid name"),
        ("a/b: 1", {}, "invalid name"),
        ("_a: 1", {}, "invalid name"),
        ("a: 1\nb: !include b.yaml", {}, "line 2: the tag .!include. is not supported"),
        ("- a", {}, "top level"),
        (" a: 1\nb: 2", {}, "line 2: the document has ended"),
        ("a: 1\n---\nb: 2", {}, "line 2: a second document"),
        ("a:\n\tb: 1", {}, "line 2: .* tab"),
        ("a: !!binary /w==", {}, "not text"),
        (b"a: \xe9", {}, "save the file as UTF-8"),
        ('{"a": 1, // note\n}', {"is_json": True}, "line 1: invalid JSON: comments are not"),
        ('# note\n{"a": 1}', {"is_json": True}, "line 1: invalid JSON: comments are not"),
        ('{"a": 1\n"b": 2}', {"is_json": True}, "line 2: invalid JSON: Expecting ','"),
        ('{"a": 1 // note\n}', {}, "line 1: invalid JSON: comments are not"),
        ("a: -.inf", {}, "JSON has no number for -.inf"),
        ('{"a": NaN}', {"is_json": True}, "JSON has no number for NaN"),
        pytest.param("[" * 10**5, {"is_json": True}, "nested too deeply", id="deep"),
        pytest.param(f"{'a/' * 128}a: 1", {"as_tree": True}, "128 components", id="path"),
        pytest.param(
            f'{{"a": "{"%" * (MAX_FORM_BYTES // 3 + 1)}"}}', {"is_json": True}, "10 MiB", id="large"
        ),
    ],
)
def test_invalid_file_is_rejected_with_its_cause(text, options, error):
    with pytest.raises(BadSettings, match=error):
        files(text, **options)


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(10**15), 10**15) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=6,
)


@given(st.dictionaries(st.text("abc", min_size=1), VALUES, max_size=3))
def test_json_layout_keeps_any_document(document):
    as_yaml = yaml.safe_dump(document, default_style='"')
    for found in (files(json.dumps(document), is_json=True), files(as_yaml)):
        assert {name: json.loads(text) for name, text in found.items()} == document
