"""The precedence of flags, environment variables and DNS, for endpoints and other settings."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.client import options
from kvraft.client.options import DEFAULT_ENDPOINTS
from kvraft.lib.cli.errors import ConfigError
from kvraft.lib.cli.flags import parse
from kvraft.lib.net.srv import SrvRecord
from kvraft_cli.context import Context
from kvraft_cli.table import GLOBAL_FLAGS
from tests.cli.conftest import Stream

NAMES = (
    ("flag", "endpoints"),
    ("variable", "ETCDCTL_ENDPOINTS"),
    ("flag", "endpoint"),
    ("variable", "ETCDCTL_ENDPOINT"),
    ("flag", "peers"),
    ("variable", "ETCDCTL_PEERS"),
)


def chosen(*words, environ=None):
    parsed = parse(GLOBAL_FLAGS, words)
    assert parsed.error is None
    return options.endpoints(parsed.flags.text, environ or {})[1]


@given(st.lists(st.sampled_from(["", "set"]), min_size=6, max_size=6))
def test_first_non_empty_flag_or_variable_sets_the_endpoints(given_values):
    words = []
    environ = {}
    expected = DEFAULT_ENDPOINTS
    for (kind, name), value in reversed(list(zip(NAMES, given_values, strict=True))):
        text = f"http://{kind}-{name.lower().replace('_', '-')}" if value else ""
        expected = text or expected
        if kind == "flag":
            words.append(f"--{name}={text}")
        else:
            environ[name] = text
    assert ",".join(chosen(*words, environ=environ)) == expected


def test_srv_domain_takes_precedence_unless_it_has_no_records(monkeypatch):
    records = {"both": ["https://a:1", "http://b:2"], "plain": ["http://a", "http://b"], "none": []}
    monkeypatch.setattr(options, "look_up_service", records.__getitem__)
    assert chosen("-D", "both") == records["both"]
    assert chosen("-D", "both", "-u", "al:pw") == ["https://a:1"]
    assert chosen("-D", "plain", "-u", "al:pw") == records["plain"]
    variables = {"ETCDCTL_DISCOVERY_SRV": "none", "ETCDCTL_PEERS": "http://p"}
    assert chosen(environ=variables) == ["http://p"]


@pytest.mark.parametrize(
    "failing", ["", "etcd-client", "etcd-client-ssl", "etcd-client-ssl etcd-client"]
)
def test_srv_lookup_fails_only_if_both_services_fail(failing, monkeypatch):
    def look_up(name):
        service, _, domain = name.removeprefix("_").partition("._tcp.")
        if service in failing.split():
            raise LookupError(f"lookup {name}: no such host")
        return [SrvRecord(f"{service}.{domain}.", 2379, 1, 1)]

    monkeypatch.setattr("kvraft.lib.net.srv.look_up", look_up)
    if " " in failing:
        with pytest.raises(ConfigError) as caught:
            Context(parse(GLOBAL_FLAGS, ["-D", "d.e"]).flags, {}, None, None, None).endpoints()
        assert caught.value.text == (
            "dns lookup errors: lookup _etcd-client-ssl._tcp.d.e: no such host"
            " and lookup _etcd-client._tcp.d.e: no such host\n"
        )
        assert caught.value.code == 1
        return
    expected = ["https://etcd-client-ssl.d.e:2379", "http://etcd-client.d.e:2379"]
    if failing:
        del expected[failing == "etcd-client"]
    assert options.look_up_service("d.e") == expected


def context_of(*words, stdin=None, **variables):
    environ = {f"ETCDCTL_{name}": value for name, value in variables.items()}
    return Context(parse(GLOBAL_FLAGS, words).flags, environ, stdin or Stream(), Stream(), Stream())


@pytest.mark.parametrize(
    ("words", "variables", "expected"),
    [
        ((), {"USERNAME": "a:1"}, "a:1"),
        ((), {"USER": "a:1"}, "a:1"),
        ((), {"USER": "a", "PASSWORD": "1:2"}, "a:1:2"),
        ((), {"USERNAME": "a:1", "USER": "b:2", "PASSWORD": "3"}, "a:1"),
        ((), {"PASSWORD": "1"}, None),
        (("-u", "a:1"), {"USERNAME": "b:2"}, "a:1"),
        (("-u", "a"), {"PASSWORD": "1"}, "a:1"),
        (("-u", "a"), {"USER": "b", "PASSWORD": "2"}, "a:typed"),
    ],
)
def test_credentials_come_from_the_flag_or_the_variables(words, variables, expected):
    assert context_of(*words, stdin=Stream(b"typed\n"), **variables).credentials() == expected


def test_etcdctl_user_without_a_password_does_not_consume_piped_stdin():
    context = context_of(stdin=Stream(b"value\n"), USER="root")
    assert context.credentials() is None
    assert context.stdin.read() == "value\n"
    assert "ETCDCTL_PASSWORD is not set" in context.stderr.text()


@pytest.mark.parametrize(
    ("scheme", "expected"), [("https", ("ca", "old", "flag")), ("http", ("", "old", "flag"))]
)
def test_tls_variables_of_etcdctl_3_apply_to_https_endpoints(scheme, expected):
    variables = {"CACERT": "ca", "CERT": "new", "CERT_FILE": "old", "KEY": "key"}
    context = context_of("-C", f"{scheme}://a:1", "--key-file", "flag", **variables)
    context.endpoints()
    assert context.tls_files() == expected


def test_timeouts_and_no_sync_are_read_from_environment_variables():
    assert context_of(COMMAND_TIMEOUT="1m").total_timeout_s == 60
    assert context_of(COMMAND_TIMEOUT="1m", TOTAL_TIMEOUT="9s").total_timeout_s == 9
    assert context_of("--total-timeout=5s", TOTAL_TIMEOUT="9s").total_timeout_s == 5
    assert not context_of(NO_SYNC="true").syncs_endpoints


def test_an_invalid_variable_is_ignored_with_one_warning():
    context = context_of(COMMAND_TIMEOUT="30", NO_SYNC="yes")
    assert [context.total_timeout_s, context.total_timeout_s] == [5, 5]
    assert context.syncs_endpoints
    assert context.stderr.text().splitlines() == [
        "warning: ignoring ETCDCTL_COMMAND_TIMEOUT: invalid value '30'",
        "warning: ignoring ETCDCTL_NO_SYNC: invalid value 'yes'",
    ]
    assert context_of(TOTAL_TIMEOUT="x", COMMAND_TIMEOUT="1m").total_timeout_s == 60
