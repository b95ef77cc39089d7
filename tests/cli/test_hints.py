"""The hints that a terminal shows after an error."""

import re
import shlex
import ssl
import subprocess
import sys

import pytest

from kvraft.lib.cli.errors import (
    ApiError,
    ClusterUnavailable,
    ConfigError,
    Failure,
    TransportError,
    command_failure,
    missing_argument,
)
from kvraft_cli.hints import failure_hint
from kvraft_cli.main import run
from tests.cli.conftest import Stream, kvraftctl
from tests.server.transport.authority import Authority
from tests.support.scripted import Stub, by_path, http_response
from tests.support.sockets import closed_url


def hint_for(*words):
    """The part of stderr that only a terminal gets."""
    shown, piped = kvraftctl(*words, terminal=True), kvraftctl(*words)
    assert (shown.code, shown.out) == (piped.code, piped.out)
    assert shown.err.startswith(piped.err)
    return shown.err.removeprefix(piped.err)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("gett /k", "get /k"),
        ("exec_watch", "exec-watch"),
        ("-o json put /a 'b c' --ttl 5", "-o json set /a 'b c' --ttl 5"),
        ("del /a", "rm /a"),
        ("list", "ls"),
        ("help put", "help set"),
        ("members", "member"),
        ("member ls", "member list"),
        ("user delete al", "user remove al"),
        ("version", "--version"),
        ("--cacert ca put /a 2 --user=al:pw", "--ca-file ca --username=al set /a 2"),
        ("-w table member list", "member list"),
        ("user grant-role al web", "user grant al --roles web"),
        ("user revoke-role al web", "user revoke al --roles web"),
        ("put u a:b", "set u a:b"),
        ("put /k username=al:b", "set /k username=al:b"),
        ("-u al:secret --endpoints http://al:pw@h put", "-u al --endpoints http://***@h set"),
    ],
)
def test_hint_suggests_the_intended_command(typed, meant):
    assert hint_for(*shlex.split(typed)) == f"hint: did you mean `kvraftctl {meant}`?\n"


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("ls --endpoints http://h:1 /d", "--endpoints http://h:1 ls /d"),
        ("--debug member list --no-sync -o=json", "--debug --no-sync -o=json member list"),
        ("set /k v --username=al:secret --ttl 5", "--username=al set /k v --ttl 5"),
        ("ls --endpoints", "--endpoints VALUE ls"),
        ("top --endpoints http://h:1 --once", "--endpoints http://h:1 top --once"),
        ("export --output f --timeout 5s", "--timeout 5s export --output f"),
    ],
)
def test_hint_moves_global_options_before_the_command(typed, meant):
    hint = f"hint: global options go before the command: `kvraftctl {meant}`\n"
    assert hint_for(*typed.split()) == hint


@pytest.mark.parametrize("typed", ["member show", "auth ls", "auth mk"])
def test_a_command_of_another_group_is_not_suggested(typed):
    assert hint_for(*typed.split()) == ""


@pytest.mark.parametrize("typed", ["member promote 1", "compaction 3", "lease grant 5"])
def test_etcdctl_3_command_gets_no_spelling_suggestion(typed):
    """`promote` resembles `remove`."""
    assert hint_for(*typed.split()) == ""


@pytest.mark.parametrize("typed", ["ls --bogus", "watch -w /a", "--bogus", "--bogus ls --debug"])
def test_unknown_flags_without_a_known_fix_get_no_hint(typed):
    assert hint_for(*typed.split()) == ""


def test_long_hint_is_truncated():
    assert len(hint_for("put", "/k", "v" * 10_000)) < 500


def test_hint_explains_rejected_credentials():
    denied = {"errorCode": 110, "message": "x", "cause": "Insufficient credentials", "index": 0}
    unauthorized = {"message": "Insufficient credentials"}
    routes = {
        "/v2/keys/a": http_response(401, denied),
        "/v2/auth/users": http_response(401, unauthorized),
    }
    with Stub(by_path(routes)) as stub:
        access = ("--no-sync", "--endpoints", stub.url)
        for command in (("get", "/a"), ("user", "list")):
            wrong = "hint: the user name or password is wrong"
            assert hint_for(*access, "-u", "root:x", *command) == f"{wrong}\n"
            assert hint_for(*access, "-u", "al:x", *command) == f"{wrong}, or al lacks permission\n"
            assert "--username" in hint_for(*access, *command)
        assert "role grant guest" in hint_for(*access, "get", "/a")
        ran = kvraftctl(*access, "-u", "root:x", "export", "/a")
    assert "the credentials are wrong or missing" in ran.err


def test_hint_suggests_the_other_url_scheme():
    no_tls = TransportError("tls: first record does not look like a TLS handshake")
    assert "an http:// URL?" in failure_hint(command_failure(no_tls), [], {})
    with Stub(
        lambda _: http_response(400, "Client sent an HTTP request to an HTTPS server.\n")
    ) as stub:
        assert "an https:// URL?" in hint_for("--endpoints", stub.url, "get", "/a")


def test_mistyped_auth_setup_gets_a_hint():
    assert "`kvraftctl auth setup`" in kvraftctl("auth", "set-up", terminal=True).err


@pytest.mark.ci
def test_auth_enable_describes_the_access_of_guests(start_member):
    member = start_member()
    member.client.auth.add_user("root", "pw")
    timeouts = ("--timeout=60s", "--total-timeout=60s")  # password hashing on a busy machine
    access = ("--endpoints", member.url, *timeouts, "-u", "root:pw", "auth")
    setup = f"kvraftctl --endpoints={member.url} auth setup"
    warning = "any client can still write to {} without a password; to stop that:".format
    for guest, hint in (
        (None, "clients without a password have no access; to grant some: `kvraftctl "),
        ((["/r"], ["/w"]), f"{warning('/w')} `{setup}`"),
        ((["/*"], []), ""),
    ):
        if guest is not None:
            member.client.auth.remove_role("guest")
            member.client.auth.add_role("guest", read=guest[0], write=guest[1])
        ran = kvraftctl(*access, "enable", terminal=True)
        assert ran.out == "Authentication Enabled\n"
        assert ran.err.startswith(f"hint: {hint}" if hint else "")
        assert bool(ran.err) is bool(hint)
        assert kvraftctl(*access, "disable").code == 0
        assert kvraftctl(*access, "enable").err == "", "no hint without a terminal"
        assert kvraftctl(*access, "disable").code == 0


@pytest.mark.ci
def test_extra_command_hints_at_a_missing_server():
    assert hint_for("--endpoints", closed_url(), "top").startswith("hint: is a server running")


def test_set_shows_a_hint_when_it_reads_the_value_from_a_terminal(start_member):
    words = ("--endpoints", start_member().url, "set", "/a")
    for terminal in (True, False):
        streams = Stream(b"v", terminal), Stream(), Stream(terminal=terminal)
        assert run(words, *streams) == 0
        assert streams[1].text() == "v\n"
        assert streams[2].text().endswith("`kvraftctl set /a VALUE`\n" if terminal else "")
        assert bool(streams[2].text()) is terminal


def test_no_hint_for_errors_without_a_known_fix():
    assert hint_for("zzzzzz") == ""
    assert hint_for("get", "--help") == ""
    assert failure_hint(ConfigError("x"), [], {}) == ""
    assert failure_hint(missing_argument("key"), [], {}) == ""
    assert failure_hint(Failure("x", 1), [], {}) == ""
    assert failure_hint(command_failure(ApiError(999, "", "", 0)), [], {}) == ""
    assert failure_hint(command_failure(ClusterUnavailable([TransportError("EOF")])), [], {}) == ""


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        (ApiError(100, "", "", 0), "ls"),
        (ApiError(110, "", "", 0), "--username"),
        (ApiError(401, "", "", 0), "history"),
        (ClusterUnavailable([TransportError("x", dialing=True)]), "kvraft dev"),
        (ClusterUnavailable([TransportError("x exceeded header timeout")]), "--timeout"),
        (ClusterUnavailable([TransportError("x has no leader")]), "cluster-health"),
    ],
)
def test_failure_hint_matches_the_error(reason, words):
    hint = failure_hint(command_failure(reason), [], {})
    assert hint.startswith("hint: ")
    assert hint.endswith("\n")
    assert words in hint


def hinted_words(*typed):
    """The command line that the hint for these words suggests."""
    return shlex.split(re.search("`(.*)`", hint_for(*typed))[1])


@pytest.mark.parametrize(
    ("typed", "output"),
    [
        ("endpoint health", "cluster is healthy"),
        ("endpoint status --cluster", "leader"),
        ("get /d --prefix", "/d/a"),
        ("get /d --prefix --keys-only", "/d/a"),
        ("--command-timeout 9s --dial-timeout=9s get /d/a", "1"),
        ("del --prefix /d", ""),
    ],
)
def test_commands_suggested_for_etcdctl_3_syntax_succeed(start_member, typed, output):
    member = start_member()
    member.client.set("/d/a", "1")
    program, *words = hinted_words("--endpoints", member.url, *typed.split())
    assert program == "kvraftctl"
    ran = kvraftctl(*words)
    assert (ran.code, ran.err) == (0, "")
    assert output in ran.out


@pytest.mark.ci
def test_suggested_snapshot_commands_succeed(start_member, tmp_path):
    access = f"--endpoints={start_member().url}"
    for typed in (
        ("snapshot", "save", "file.db", access),
        (access, "snapshot", "status", "file.db"),
        ("snapshot", "status", "-w", "table", "file.db"),
        ("snapshot", "restore", "file.db"),
        ("snapshot", "restore", "--data-dir", "named", "file.db", "--skip-hash-check"),
    ):
        words = [sys.executable, "-m", *hinted_words(*typed)]
        ran = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stderr
    assert (tmp_path / "DIR/member/snap").is_dir()
    assert (tmp_path / "named/member/snap").is_dir()
    assert hinted_words("snapshot", "restore")[:3] == ["kvraft", "restore", "FILE"]


@pytest.mark.parametrize("command", ["ls", "member list", "cluster-health", "top --once"])
@pytest.mark.ci
def test_hints_for_tls_name_the_missing_flags(tmp_path, command):
    authority = Authority(tmp_path)
    server = authority.issue("server", "127.0.0.1")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.file)
    context.load_cert_chain(server.cert_file, server.key_file)
    with Stub(lambda _: http_response(200, "{}"), tls=context) as stub:
        assert "--ca-file FILE" in hint_for("--endpoints", stub.url, *command.split())
        trusting = ("--ca-file", str(authority.file), "--endpoints")
        other_name = stub.url.replace("127.0.0.1", "localhost")
        assert "a name that the certificate lists" in hint_for(
            *trusting, other_name, *command.split()
        )


def test_timeout_hint_suggests_cluster_health_with_the_same_endpoints():
    attempts = [TransportError("x", dialing=True), TransportError("y exceeded header timeout")]
    words = ["--endpoints", "http://h:1", "set", "/a", "1"]
    hint = failure_hint(command_failure(ClusterUnavailable(attempts)), words, {})
    assert "`kvraftctl --endpoints http://h:1 cluster-health` shows whether" in hint


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("watch --forever /a --recursive", "the arguments are read as `/a --recursive`"),
        ("set /pw --ttl 500 secret", ""),
        ("set /a 1 --ttl 500 --swap-with-value old", ""),
        ("set --ttl 500 /a -5", ""),
        ("set --ttl 500 -- /a --ttl=9", ""),
        ("exec-watch -r /a -- ls -r", ""),
        ("exec-watch /a -r -- ls -r", ""),
    ],
)
def test_misread_command_line_gets_a_warning_only_on_a_terminal(line, warning):
    words = ("--endpoints", closed_url(), *shlex.split(line))
    shown, piped = kvraftctl(*words, terminal=True), kvraftctl(*words)
    assert (shown.code, shown.out) == (piped.code, piped.out)
    assert "".join(re.findall("warning: (.*);", shown.err)) == warning
    assert "warning" not in piped.err
