"""The commands on keys: the requests they send, and how they handle the responses."""

import json

import pytest

from kvraft_cli.commands.keys import MAX_STDIN_BYTES
from tests.cli.conftest import Ran, kvraftctl
from tests.cli.fakes import ran_against
from tests.support.scripted import Stub, http_response

FILE = {"key": "/k", "value": "v", "createdIndex": 3, "modifiedIndex": 4}
DIRECTORY = {"key": "/d", "dir": True, "createdIndex": 3, "modifiedIndex": 4}


def ran(*words, typed=b"", node=FILE, action="set"):
    reply = http_response(200, {"action": action, "node": node}, X_Etcd_Index="9")
    return ran_against([reply], words, typed)


@pytest.mark.parametrize(
    ("line", "sent"),
    [
        ("get k", "GET /v2/keys/k?quorum=false&recursive=false&sorted=false"),
        ("get /k/ --quorum", "GET /v2/keys/k/?quorum=true&recursive=false&sorted=false"),
        ("get --sort ../x", "GET /v2/x?quorum=false&recursive=false&sorted=true"),
        ("set k v", "PUT /v2/keys/k value=v"),
        ("set k v --ttl 5", "PUT /v2/keys/k ttl=5&value=v"),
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
        ("set k --ttl 5 v", "PUT /v2/keys/k ttl=5&value=v"),
        ("set --ttl 5 k v --swap-with-value o", "PUT /v2/keys/k?prevValue=o ttl=5&value=v"),
        ("set --ttl 5 k -Xmx1g", "PUT /v2/keys/k ttl=5&value=-Xmx1g"),
        ("set k -5 --ttl 5", "PUT /v2/keys/k ttl=5&value=-5"),
        ("set --ttl 5 -- k --ttl", "PUT /v2/keys/k ttl=5&value=--ttl"),
        ("rm --dir k --with-index 5", "DELETE /v2/keys/k?dir=true&prevIndex=5"),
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
def test_command_sends_the_expected_request(line, sent):
    result = ran(*line.split())
    assert result.sent == sent
    assert (result.code, result.err) == (0, "")


def test_set_sends_an_empty_key_and_value():
    assert ran("set", "", "").sent == "PUT /v2/keys value="
    assert ran("set", "/", "").sent == "PUT /v2/keys/ value="


def test_the_value_may_come_from_stdin():
    result = ran("set", "k", typed=b"a\xc3\xbc\x00b \n")
    assert result.requests[0].body == b"value=a%C3%BC%00b+%0A"
    assert result.requests[0].headers["content-type"] == "application/x-www-form-urlencoded"
    assert ran("set", "k", "arg", typed=b"ignored").sent.endswith("value=arg")


@pytest.mark.parametrize("command", ["set", "mk", "update", "mkdir"])
def test_keys_and_values_must_be_utf8(command):
    """The server would return replacement characters instead."""
    latin = "Gr\udcfc\udcdfe"  # how Python decodes these bytes in argv
    invalid = {"the key": ([command, latin], b"x")}
    if command != "mkdir":
        invalid["the value"] = ([command, "k", latin], b"")
        invalid["the value "] = ([command, "k"], b"Gr\xfc\xdfe")
    for what, (words, typed) in invalid.items():
        result = ran_against([None], words, typed)
        assert (result.code, result.requests) == (1, [])
        assert result.err.startswith(f"Error:  {what.strip()} is not UTF-8; if it is Latin-1, ")


@pytest.mark.parametrize("command", ["set", "mk", "update"])
def test_missing_value_argument_is_an_error(command):
    result = ran_against([None], [command, "k"])
    assert (result.code, result.out, result.err) == (1, "", "Error:  value required\n")
    assert result.requests == []


def test_oversized_value_on_stdin_is_rejected():
    result = ran_against([None], ["set", "k"], b"x" * (MAX_STDIN_BYTES + 1))
    assert (result.code, result.err) == (1, "Error:  the value on stdin is too large\n")


@pytest.mark.parametrize("command", "get set mk update mkdir setdir updatedir rm rmdir".split())
def test_missing_key_argument_is_an_error(command):
    result = ran_against([None], [command])
    assert (result.code, result.out, result.err) == (1, "", "Error:  key required\n")
    assert result.requests == []


@pytest.mark.parametrize("format_", ["simple", "json", "bogus"])
def test_get_rejects_directories(format_):
    result = ran("-o", format_, "get", "d", node=DIRECTORY)
    assert result[:3] == (1, "", "/d: is a directory\n")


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


def test_truncated_listing_is_an_error():
    body = json.dumps({"action": "get", "node": {**DIRECTORY, "nodes": [FILE, FILE]}})
    whole = http_response(200, body, Connection="close")
    torn = whole[: whole.rindex(b"{")]
    for replies, out in (([torn], "/k\n"), ([torn[:-80], whole], "")):
        result = ran_against(replies, ["ls"])
        assert result.code == 4
        assert result.out == out
        assert "unexpected EOF" in result.err
    result = ran_against([http_response(200, body[:-3])], ["ls"])
    assert (result.code, result.out) == (4, "/k\n/k\n")
    assert result.err.startswith("Error:  client: response is invalid json. ")


def test_partly_printed_listing_is_not_retried():
    body = json.dumps({"action": "get", "node": {**DIRECTORY, "nodes": [FILE, FILE]}})
    whole = http_response(200, body, Connection="close")
    with Stub(lambda _: whole[: whole.rindex(b"{")]) as one, Stub(lambda _: whole) as other:
        result = kvraftctl("--no-sync", "--endpoints", f"{one.url},{other.url}", "ls")
        assert result in (
            Ran(0, "/k\n/k\n", ""),
            Ran(
                4, "/k\n", "Error:  client: the listing is incomplete: the response was truncated\n"
            ),
        )


def test_output_option_selects_the_format():
    assert ran("rm", "k", action="compareAndDelete").out == "v\n"
    assert ran("-o", "extended", "get", "k").out.endswith("TTL: 0\nIndex: 9\n\nv\n")
    assert ran("-o", "yaml", "set", "k", "v")[:3] == (0, "", "Unsupported output format: yaml\n")


def test_error_responses_are_printed_to_stderr():
    body = '{"errorCode":105,"message":"Key already exists","cause":"/k","index":8}'
    result = ran_against([http_response(412, body)], ["mk", "k", "v"])
    assert result[:3] == (4, "", "Error:  105: Key already exists (/k) [8]\n")
    result = ran_against([http_response(200, "<html>")], ["get", "k"])
    assert result.code == 4
    assert result.err.startswith("Error:  client: response is invalid json. ")
    assert (
        ran_against([http_response(200, "")], ["ls"]).err
        == "Error:  client: response body is empty\n"
    )
    result = ran_against([http_response(503)], ["mkdir", "k"])
    assert result.err == (
        "Error:  client: etcd cluster is unavailable or misconfigured\n"
        "error #0: client: etcd member URL has no leader\n\n"
    )


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["--cert-file", "c"], "KeyFile and CertFile must both be present[key: , cert: c]"),
        (["--ca-file", "/no/ne"], "open /no/ne: no such file or directory"),
        (["--ca-file", "/"], "read /: is a directory"),
        (["--endpoints", "127.0.0.1:x"], 'parse "http://127.0.0.1:x": invalid port ":x"'),
    ],
)
def test_invalid_options_are_reported_before_missing_arguments(words, reason):
    result = ran_against([None], [*words, "get"])
    assert result.code == 1
    assert result.err.startswith(reason)
    assert result.requests == []


@pytest.mark.parametrize(
    ("command", "short", "long"),
    [
        ("get", "-q", "--quorum"),
        ("ls", "-q", "--quorum"),
        ("ls", "-r", "--recursive"),
        ("rm", "-r", "--recursive"),
    ],
)
def test_short_options_of_later_etcdctl_releases(command, short, long):
    assert (
        ran(command, short, "/k").sent == ran(command, long, "/k").sent != ran(command, "/k").sent
    )


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize("name", ["-C", "--endpoints", "ETCDCTL_PEERS", "ETCDCTL_ENDPOINT"])
def test_endpoints_without_a_scheme_use_http(name, host, monkeypatch):
    with Stub(lambda _: http_response(200, {"action": "get", "node": FILE})) as stub:
        given = ",".join([stub.url.replace("http://127.0.0.1", host)] * 2)
        options = (name, given) if name.startswith("-") else ()
        if not options:
            monkeypatch.setenv(name, given)
        assert kvraftctl(*options, "--no-sync", "get", "/k") == (0, "v\n", "")


@pytest.mark.parametrize("value", ["-5", "-.5", "- item", "-----BEGIN CERTIFICATE-----"])
def test_value_that_cannot_name_a_flag_may_begin_with_a_dash(value):
    assert ran("set", "/k", value).sent == ran("set", "--", "/k", value).sent != []
    assert ran("set", "/k", value, "--ttl", "9").sent == ran("set", "--ttl=9", "/k", value).sent


def test_insecure_discovery_of_etcdctl_3_is_accepted():
    assert ran("--insecure-discovery", "get", "/k").out == "v\n"


def found(**fields):
    return http_response(200, {"action": "get", "node": FILE | fields}, X_Etcd_Index="9")


def api_error(status, code):
    return http_response(status, {"errorCode": code, "message": "m", "cause": "/k", "index": 9})


@pytest.mark.parametrize(
    "line", ["set --ttl 5 k v --swap-with-valeu o", "rm --dir k --with-valeu=o"]
)
def test_a_mistyped_late_condition_is_an_error(line):
    result = ran(*line.split())
    assert (result.code, result.requests) == (1, [])


@pytest.mark.parametrize(
    ("words", "current", "write"),
    [
        (["set", "k", "v", "--swap-with-value", ""], found(value=""), "?prevIndex=4"),
        (["set", "k", "v", "--swap-with-value", ""], api_error(404, 100), "?prevExist=false"),
        (["set", "k", "v", "--swap-with-value", ""], found(), None),
        (["set", "k", "v", "--swap-with-value", "", "--swap-with-index", "4"], found(), None),
        (["rm", "k", "--with-value", ""], found(value=""), "?prevIndex=4"),
        (["rm", "k", "--with-value", ""], api_error(404, 100), None),
        (["rm", "k", "--with-value", ""], found(), None),
        (["updatedir", "k"], api_error(404, 100), "?dir=true&prevExist=true"),
        (["updatedir", "k"], api_error(400, 104), None),
    ],
)
def test_a_condition_that_the_api_lacks_is_checked_first(words, current, write):
    result = ran_against([current, found()], words)
    assert result.code == (0 if write else 4)
    assert [one.target for one in result.requests[1:]] == ([f"/v2/keys/k{write}"] if write else [])


@pytest.mark.parametrize("more", [[], ["--swap-with-value", ""]])
def test_index_0_matches_only_a_missing_key(target, more):
    words = ("set", "--swap-with-index", "0", *more, "/k")
    assert target.ctl(*words, "") == Ran(0, "\n", "")
    again = target.ctl(*words, "second")
    assert (again.code, target.keys()) == (4, {"/k": ""})
    assert "Key already exists" in again.err


@pytest.mark.parametrize(
    "line",
    [
        "rm k --with-index 0",
        "rm k --with-index=0x0 --recursive",
        "rm k --with-index 0 --with-value v",
        "rm k --with-index 0 --with-value=",
        "set k v --swap-with-index 0 --swap-with-value old",
    ],
)
def test_condition_with_index_0_that_cannot_hold_is_rejected(line):
    result = ran(*line.split())
    assert (result.code, result.requests) == (1, [])
    assert "with-index 0 matches " in result.err


@pytest.mark.parametrize(
    "line",
    [
        "set k hello world",
        "set k hello --ttl 5 world",
        "set -- k hello -world",
        "mk k hello world",
        "mk --in-order k hello world",
        "update k hello world",
        "rm --recursive my shop",
        "rmdir my shop",
        "mkdir my shop",
        "setdir d 60",
    ],
)
def test_write_with_an_extra_word_is_rejected_except_under_the_name_etcdctl(line, monkeypatch):
    result = ran(*line.split())
    assert (result.code, result.out, result.requests) == (1, "", [])
    assert "put quotes around an argument that has spaces" in result.err
    monkeypatch.setattr("kvraft_cli.main.PROGRAM", "etcdctl")
    result = ran(*line.split())
    assert (result.code, result.sent) == (0, ran(*line.split()[:-1]).sent)
    assert result.err.startswith("warning: ignoring the extra arguments: ")


def test_updatedir_accepts_the_value_that_its_usage_shows_only_with_a_ttl():
    result = ran("updatedir", "d", "60")
    assert (result.code, result.requests) == (1, [])
    result = ran_against([api_error(404, 100), found()], ["updatedir", "d", "v", "--ttl", "5"])
    assert (result.code, result.err) == (0, "")


def test_empty_extra_argument_is_ignored():
    """A script's unset variable loses no text."""
    assert ran("set", "k", "v", "").sent == "PUT /v2/keys/k value=v"


@pytest.mark.parametrize("line", ["get /k", "export", "top --once", "cluster-health"])
def test_ca_file_without_a_certificate_is_an_error_only_for_https(target, tmp_path, line):
    empty = tmp_path / "ca.pem"
    empty.touch()
    target.client.set("/k", "v")
    words = ("--ca-file", str(empty), *line.split())
    assert target.ctl(*words).code == 0
    result = kvraftctl("--endpoints", target.url.replace("http:", "https:"), *words)
    assert result.code != 0
    assert f"cannot use the CA file {empty}: it contains no certificate" in result.out + result.err
