"""Export files round-trip, and a corrupt file is rejected with a line number."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.client.model import KeyNode
from kvraft_cli.mirror.export_file import (
    BadExport,
    ExportHeader,
    KeyRecord,
    encode,
    read,
    records_of,
    sort_records,
)

HEADER = ExportHeader("/", ("/_hidden",), 42, 1795286400.125, "2.3.8", "kvraftctl 1")
RECORDS = [
    KeyRecord("/a", "x", None, None, 7, 6),
    KeyRecord("/d", None, 30, "2026-11-21T18:00:30Z", 8, 8),
    KeyRecord("/d/ü", "line\nbreak \u2028 <&> \ud800", 0, "2026-11-21T18:00:00Z", 9, 9),
]


def decode(file, *, edited=False):
    head, records = read(file, edited=edited)
    return head, list(records)


def lines():
    return list(encode(HEADER, RECORDS))


def test_export_file_round_trips():
    assert decode(lines()) == (HEADER, RECORDS)


def test_file_has_the_documented_format():
    documents = [json.loads(line) for line in lines()]
    assert documents[0]["kvraft_export"] == 1
    assert documents[0]["etcd_index"] == 42
    assert documents[1] == {"key": "/a", "value": "x", "modified_index": 7, "created_index": 6}
    assert documents[2]["dir"] is True
    assert documents[2]["ttl"] == 30
    assert documents[-1]["count"] == 3
    assert set(documents[-1]) == {"end", "count", "sha256"}


def test_records_are_sorted_with_directories_before_their_children():
    node = KeyNode(
        "",
        dir=True,
        nodes=(
            KeyNode("/a-b", "1"),
            KeyNode("/a", dir=True, nodes=(KeyNode("/a/c", "3", ttl=4, expiration="then"),)),
            KeyNode("/0", "late", expiration="before"),
        ),
    )
    assert sort_records(records_of(node)) == [
        KeyRecord("/0", "late", 0, "before"),
        KeyRecord("/a", None),
        KeyRecord("/a/c", "3", 4, "then"),
        KeyRecord("/a-b", "1"),
    ]


@pytest.mark.parametrize("kept", range(5))
def test_truncated_file_is_rejected(kept):
    with pytest.raises(BadExport) as caught:
        decode(lines()[:kept])
    assert str(caught.value).startswith(f"line {kept + 1}: ")
    assert caught.value.line == kept + 1


def test_error_names_the_truncated_line():
    whole = b"".join(lines())
    cut = whole[: len(whole) - 20].splitlines(keepends=True)
    with pytest.raises(BadExport, match=r"line 5: the file is truncated within this line; "):
        decode(cut)


def test_key_outside_the_exported_roots_is_rejected():
    hidden = HEADER._replace(key="/app", hidden=("/_x",))
    inside = [KeyRecord("/_x/y", "1"), KeyRecord("/app", None), KeyRecord("/app/a", "1")]
    assert decode(list(encode(hidden, inside)))[1] == inside
    for key in ("/_coreos.com/fleet/job/x/target-state", "/_xy", "/apple"):
        for edited in (False, True):
            with pytest.raises(BadExport, match=f"line 5: the key {key} is not in this export"):
                decode(list(encode(hidden, [*inside, KeyRecord(key, "1")])), edited=edited)


def with_line(number, text):
    changed = lines()
    changed[number - 1] = text.encode() + b"\n"
    return changed


@pytest.mark.parametrize(
    ("number", "text", "reason"),
    [
        (1, "{}", "header is missing"),
        (1, '{"kvraft_export": 2}', "format 2"),
        (1, '{"kvraft_export": 1}', "lacks `hidden` or `time`"),
        (1, '{"kvraft_export": 1, "time": 1, "etcd_index": "7"}', "not an integer"),
        (2, "[]", "not a JSON object"),
        (2, "{", "line 3: invalid JSON"),
        (2, "[" * 100_000, "line 2: invalid JSON"),
        (2, '{"key": "a", "value": ""}', "'a' is not a valid key"),
        (2, '{"key": "/", "dir": true}', "'/' is not a valid key"),
        (2, '{"key": "/a//b", "value": ""}', "is not a valid key"),
        (2, '{"key": "/a"}', "neither"),
        (2, '{"key": "/a", "value": 5}', "neither"),
        (2, '{"key": "/a", "value": "", "ttl": true}', "not an integer"),
        (3, '{"key": "/a", "value": ""}', "twice"),
        (5, '{"end": true, "count": 2, "sha256": ""}', "3 keys were read"),
        (5, '{"end": true, "count": 3, "sha256": "00"}', "digest"),
        (2, '{"end": true, "count": 0, "sha256": ""}', "data after the end"),
    ],
)
def test_errors_name_the_line(number, text, reason):
    with pytest.raises(BadExport, match=reason) as caught:
        decode(with_line(number, text))
    assert "; " in str(caught.value), "the error must suggest a fix"


def test_modified_file_is_rejected_unless_marked_as_edited():
    changed = [line.replace(b'"x"', b'"y"') for line in lines()]
    with pytest.raises(BadExport, match="line 5: the digest .* pass --edited if that was intended"):
        decode(changed)
    assert decode(changed, edited=True)[1][0].value == "y"
    del changed[1]
    with pytest.raises(BadExport, match="line 4: 2 keys were read.* pass --edited"):
        decode(changed)
    assert decode(changed, edited=True)[1] == RECORDS[1:]
    with pytest.raises(BadExport, match="truncated"):
        decode(changed[:-1], edited=True)


def indented():
    """The file after `jq -S .`."""
    documents = (json.dumps(json.loads(line), indent=2, sort_keys=True) for line in lines())
    return "".join(f"{text}\n" for text in documents).encode()


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (b'"x"', b'"y"', "line 34: the digest"),
        (b'"x"', b"x", "line 16: invalid JSON"),
        (b'"x"', b'"\xfc"', "line 16: .* byte 0xfc .* saved as UTF-8"),
        (b'"/d"', b'"/a"', "line 18: the key /a occurs twice"),
    ],
)
def test_errors_in_a_reformatted_file_name_the_line(old, new, message):
    with pytest.raises(BadExport, match=message):
        decode(indented().replace(old, new).splitlines(keepends=True))


def test_truncation_of_a_reformatted_file_is_detected_at_any_offset():
    whole = indented().rstrip()
    for size in range(1, len(whole)):
        with pytest.raises(BadExport, match="truncated"):
            decode(whole[:size].splitlines(keepends=True))


def test_whitespace_and_json_layout_do_not_affect_decoding():
    """Editors, transfers and tools write the same content in other ways."""
    whole = b"".join(lines())
    spaced = [json.dumps(json.loads(line), indent=None).encode() + b"\n" for line in lines()]
    for same in (
        whole.replace(b"\n", b"\r\n"),
        b"\xef\xbb\xbf" + whole,
        whole + b"\n \n",
        whole.replace(b"\n", b"\n\n"),
        whole.removesuffix(b"\n"),
        b"".join(spaced),
        b"".join([lines()[0], *spaced[1:]]),
        whole.replace(b"\n", b""),
        indented(),
        indented().replace(b"\n", b"\r\n"),
        json.dumps(list(map(json.loads, lines())), indent="\t").encode(),
        json.dumps(list(map(json.loads, lines()))).encode(),
    ):
        assert same != whole
        assert decode(same.splitlines(keepends=True)) == (HEADER, RECORDS)


def test_duplicate_key_is_rejected_in_an_unsorted_file():
    keys = ["/b", "/b/c", "/b-", "/c", "/_x", "/a", "/_x"]
    file = list(encode(HEADER, [KeyRecord(key, None) for key in keys]))
    assert len(decode(list(encode(HEADER, [KeyRecord(key, None) for key in keys[:-1]])))[1]) == 6
    with pytest.raises(BadExport, match="line 8: the key /_x occurs twice"):
        decode(file)


NAMES = st.text(st.characters(exclude_characters="/"), min_size=1).filter(
    lambda name: name not in (".", "..")
)


@pytest.mark.ci
@given(st.dictionaries(NAMES, st.text(st.characters())))
def test_any_unicode_text_round_trips(content):
    records = [KeyRecord(f"/{name}", value) for name, value in content.items()]
    assert decode(list(encode(HEADER, records)))[1] == records
