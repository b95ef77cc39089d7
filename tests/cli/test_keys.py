"""The commands on keys: the requests they send, and what they do with the answers."""

from __future__ import annotations

import json
from typing import NamedTuple

import pytest

from kvraft_cli.commands.keys import MAX_STDIN_BYTES
from tests.cli.conftest import Ran, kvraftctl
from tests.support.scripted import Seen, Stub, http_response

FILE = {"key": "/k", "value": "v", "createdIndex": 3, "modifiedIndex": 4}
DIRECTORY = {"key": "/d", "dir": True, "createdIndex": 3, "modifiedIndex": 4}


class Asked(NamedTuple):
    """The result of a command, and the requests that it sent."""

    code: int
    out: str
    err: str
    asked: list[Seen]

    @property
    def sent(self):
        """The one request, as text."""
        (asked,) = self.asked
        return f"{asked.method} {asked.target} {asked.body.decode()}".strip()


def ran(*words, typed=b"", node=FILE, action="set"):
    reply = http_response(200, {"action": action, "node": node}, X_Etcd_Index="9")
    return ran_against([reply], words, typed)


def ran_against(replies, words, typed=b""):
    """Run one command on a server that gives these answers, the last one again and again."""
    waiting = list(replies)

    def answering(_):
        return waiting.pop(0) if len(waiting) > 1 else waiting[0]

    with Stub(answering) as stub:
        code, out, err = kvraftctl("--no-sync", "--endpoints", stub.url, *words, typed=typed)
    return Asked(code, out, err.replace(stub.url, "URL"), stub.seen)


@pytest.mark.parametrize(
    ("line", "sent"),
    [
        ("get k", "GET /v2/keys/k?quorum=false&recursive=false&sorted=false"),
        ("get /k/ --quorum", "GET /v2/keys/k/?quorum=true&recursive=false&sorted=false"),
        ("get --sort ../x", "GET /v2/x?quorum=false&recursive=false&sorted=true"),
        ("set k v", "PUT /v2/keys/k value=v"),
        ("set k v more --ttl 5", "PUT /v2/keys/k ttl=5&value=v"),
        ("set k v --ttl 0", "PUT /v2/keys/k value=v"),
        ("set k v --ttl -5", "PUT /v2/keys/k value=v"),
        ("set k v --ttl 0x10", "PUT /v2/keys/k ttl=16&value=v"),
        ("set k v --swap-with-value o&p", "PUT /v2/keys/k?prevValue=o%26p value=v"),
        (
            "set k v --swap-with-value o --swap-with-index 7",
            "PUT /v2/keys/k?prevIndex=7&prevValue=o value=v",
        ),
        ("set k v --swap-with-index -1", "PUT /v2/keys/k?prevIndex=18446744073709551615 value=v"),
        ("mk k v --ttl 5", "PUT /v2/keys/k?prevExist=false ttl=5&value=v"),
        ("mk --in-order --ttl 5 k v", "POST /v2/keys/k ttl=5&value=v"),
        ("update k v", "PUT /v2/keys/k?prevExist=true value=v"),
        ("mkdir d", "PUT /v2/keys/d?dir=true&prevExist=false"),
        ("setdir d --ttl 5", "PUT /v2/keys/d?dir=true ttl=5"),
        ("updatedir d", "PUT /v2/keys/d?dir=true&prevExist=true"),
        ("rm k", "DELETE /v2/keys/k"),
        (
            "rm k --dir --recursive --with-index 5 --with-value a",
            "DELETE /v2/keys/k?dir=true&prevIndex=5&prevValue=a&recursive=true",
        ),
        ("rmdir d", "DELETE /v2/keys/d?dir=true"),
        ("ls", "GET /v2/keys/?quorum=false&recursive=false&sorted=false"),
        ("ls d --recursive --sort -p", "GET /v2/keys/d?quorum=false&recursive=true&sorted=true"),
    ],
)
def test_requests(line, sent):
    made = ran(*line.split())
    assert made.sent == sent
    assert (made.code, made.err) == (0, "")


def test_an_empty_key_and_value():
    assert ran("set", "", "").sent == "PUT /v2/keys value="
    assert ran("set", "/", "").sent == "PUT /v2/keys/ value="


def test_the_value_may_come_from_stdin():
    made = ran("set", "k", typed=b"a\xc3\xbc\x00b \n")
    assert made.asked[0].body == b"value=a%C3%BC%00b+%0A"
    assert made.asked[0].headers["content-type"] == "application/x-www-form-urlencoded"
    assert ran("set", "k", "arg", typed=b"ignored").sent.endswith("value=arg")


@pytest.mark.parametrize("command", ["set", "mk", "update", "mkdir"])
def test_keys_and_values_must_be_utf8(command):
    """The server would answer with question marks in its place."""
    latin = "Gr\udcfc\udcdfe"  # as the process passes these bytes on
    refused = {"the key": ([command, latin, "x"], b"")}
    if command != "mkdir":
        refused["the value"] = ([command, "k", latin], b"")
        refused["the value "] = ([command, "k"], b"Gr\xfc\xdfe")
    for what, (words, typed) in refused.items():
        made = ran_against([None], words, typed)
        assert (made.code, made.asked) == (1, [])
        assert made.err.startswith(f"Error:  {what.strip()} is not UTF-8; if it is Latin-1, ")


@pytest.mark.parametrize("command", ["set", "mk", "update"])
def test_no_value(command):
    made = ran_against([None], [command, "k"])
    assert (made.code, made.out, made.err) == (1, "", "Error:  value required\n")
    assert made.asked == []


def test_a_value_that_never_ends():
    made = ran_against([None], ["set", "k"], b"x" * (MAX_STDIN_BYTES + 1))
    assert (made.code, made.err) == (1, "Error:  the value on stdin is too large\n")


@pytest.mark.parametrize("command", "get set mk update mkdir setdir updatedir rm rmdir".split())
def test_no_key(command):
    made = ran_against([None], [command])
    assert (made.code, made.out, made.err) == (1, "", "Error:  key required\n")
    assert made.asked == []


@pytest.mark.parametrize("format_", ["simple", "json", "bogus"])
def test_get_refuses_directories(format_):
    made = ran("-o", format_, "get", "d", node=DIRECTORY)
    assert made[:3] == (1, "", "/d: is a directory\n")


def test_a_listing_shows_directories_before_their_content():
    inner = {**DIRECTORY, "key": "/d/e", "nodes": [{**FILE, "key": "/d/e/k"}]}
    empty = {**DIRECTORY, "key": "/d/\u00fc"}
    node = {**DIRECTORY, "nodes": [inner, empty, {**FILE, "key": "/d/z"}]}
    assert ran("ls", node=node).out == "/d/e\n/d/e/k\n/d/\u00fc\n/d/z\n"
    assert ran("ls", "-p", node=node).out == "/d/e/\n/d/e/k\n/d/\u00fc/\n/d/z\n"
    assert ran("ls", "-p", node=FILE).out == "/k\n"
    assert ran("ls", "-p", node=DIRECTORY).out == ""
    half = http_response(200, r'{"node":{"key":"/\ud800"}}')
    assert ran_against([half], ["ls"]).out == "/\ufffd\n"


def test_a_listing_that_breaks_off_is_an_error():
    body = json.dumps({"action": "get", "node": {**DIRECTORY, "nodes": [FILE, FILE]}})
    whole = http_response(200, body, Connection="close")
    torn = whole[: whole.rindex(b"{")]
    for replies, out in (([torn], "/k\n"), ([torn[:-80], whole], "")):
        made = ran_against(replies, ["ls"])
        assert made.code == 4
        assert made.out == out
        assert "unexpected EOF" in made.err
    made = ran_against([http_response(200, body[:-3])], ["ls"])
    assert (made.code, made.out) == (4, "/k\n/k\n")
    assert made.err.startswith("Error:  client: response is invalid json. ")


def test_printed_keys_are_not_asked_for_again():
    body = json.dumps({"action": "get", "node": {**DIRECTORY, "nodes": [FILE, FILE]}})
    whole = http_response(200, body, Connection="close")
    with Stub(lambda _: whole[: whole.rindex(b"{")]) as one, Stub(lambda _: whole) as other:
        made = kvraftctl("--no-sync", "--endpoints", f"{one.url},{other.url}", "ls")
        assert made in (
            Ran(0, "/k\n/k\n", ""),
            Ran(
                4, "/k\n", "Error:  client: the listing is incomplete: the response was truncated\n"
            ),
        )


def test_outputs():
    assert ran("rm", "k", action="compareAndDelete").out == "v\n"
    assert ran("-o", "extended", "get", "k").out.endswith("TTL: 0\nIndex: 9\n\nv\n")
    assert ran("-o", "yaml", "set", "k", "v")[:3] == (0, "", "Unsupported output format: yaml\n")


def test_refusals():
    body = '{"errorCode":105,"message":"Key already exists","cause":"/k","index":8}'
    made = ran_against([http_response(412, body)], ["mk", "k", "v"])
    assert made[:3] == (4, "", "Error:  105: Key already exists (/k) [8]\n")
    made = ran_against([http_response(200, "<html>")], ["get", "k"])
    assert made.code == 4
    assert made.err.startswith("Error:  client: response is invalid json. ")
    assert (
        ran_against([http_response(200, "")], ["ls"]).err
        == "Error:  client: response body is empty\n"
    )
    made = ran_against([http_response(503)], ["mkdir", "k"])
    assert made.err == (
        "Error:  client: etcd cluster is unavailable or misconfigured\n"
        "error #0: client: etcd member URL has no leader\n\n"
    )


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["--cert-file", "c"], "KeyFile and CertFile must both be present[key: , cert: c]"),
        (["--ca-file", "/no/ne"], "open /no/ne: no such file or directory"),
        (["--ca-file", "/"], "read /: is a directory"),
        (["--endpoints", "127.0.0.1:x"], 'parse "127.0.0.1:x": first path segment in URL'),
    ],
)
def test_bad_settings_come_before_bad_arguments(words, reason):
    made = ran_against([None], [*words, "get"])
    assert made.code == 1
    assert made.err.startswith(reason)
    assert made.asked == []
