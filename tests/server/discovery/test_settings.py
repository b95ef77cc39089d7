"""The command line and the environment of the service."""

import pytest

from kvraft.server.discovery.settings import DiscoverySettings, parse


def settings(*words, **environ):
    outcome = parse(words, environ)
    assert isinstance(outcome, DiscoverySettings), outcome
    return outcome


def test_settings_without_flags_have_the_default_values():
    assert settings() == DiscoverySettings(
        listen_host="",
        listen_port=8087,
        etcd="http://127.0.0.1:2379",
        host="https://discovery.etcd.io",
        embedded_dir="",
        client_url="",
        token_ttl_s=0,
        new_per_minute=600,
        max_connections=4096,
    )


def test_short_flags_long_flags_and_variables_are_equivalent():
    assert settings("-a", ":1", "-e", "http://a:2", "-h", "http://b") == settings(
        "--addr=:1", "--etcd=http://a:2/", "--host", "http://b/"
    )
    assert settings(DISC_ADDR=":1", DISC_ETCD="a:2", DISC_HOST="http://b") == settings(
        "-a:1", "-ehttp://a:2", "-hhttp://b"
    )
    assert settings("-a", ":1", DISC_ADDR=":2", DISC_TOKEN_TTL="5") == settings(
        "-a", ":1", "--token-ttl", "5"
    )
    assert settings(DISC_ADDR="") == settings()


def test_embedded_flag_clears_the_etcd_and_host_defaults():
    given = settings("--embedded", "d", "--client-url", "http://127.0.0.1:1", "-a", "[::1]:5")
    assert (given.etcd, given.host, given.embedded_dir) == ("", "", "d")
    assert (given.client_url, given.listen_host) == ("http://127.0.0.1:1", "::1")


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("--host %zz", 'Invalid url given: parse "%zz": invalid URL escape "%zz"'),
        ("--etcd http://a/x", "Expected url without path (/x)"),
        ("--etcd http://a?b=c", "Expected url without query (?b=c)"),
        ("--etcd http://a#f", "Expected url without fragment (f)"),
        ("--etcd http://", "Expected hostname (none given)"),
        ("--host http://a/x", "Expected url without path (/x)"),
        ("--host ftp://a", "Invalid url given: the scheme must be http or https: ftp://a"),
        ("--nope", "unknown flag: --nope"),
        ("x", "unexpected argument: x"),
        ("--addr", "argument -a/--addr: expected one argument"),
        ("--addr 1.2.3.4", "address 1.2.3.4: missing port in address"),
        ("--addr :x", "address :x: invalid port"),
        ("--addr :65536", "address :65536: invalid port"),
        ("--embedded d --etcd http://a", "set only one of --etcd and --embedded"),
        ("--client-url http://a:1", "--client-url needs --embedded"),
        (
            "--embedded d --client-url https://a:1",
            "--client-url: an embedded member serves http only",
        ),
        (
            "--token-ttl 1.5s",
            'invalid argument "1.5s" for "--token-ttl": expected a multiple of 1s',
        ),
        (
            "--max-connections 0",
            'invalid argument "0" for "--max-connections": must be an integer of at least 1',
        ),
    ],
)
def test_bad_flags_are_rejected_with_the_help(words, problem):
    outcome = parse(words.split(), {})
    assert outcome.code == 2
    first, _, rest = outcome.text.partition("\n")
    assert first == problem
    assert "--etcd string" in rest


def test_invalid_environment_variable_is_rejected():
    outcome = parse([], {"DISC_HOST": "foo"})
    assert outcome.text.startswith("Expected hostname (none given)\n")


@pytest.mark.parametrize("dashes", ["--", ""])
def test_help_and_version_flags_print_their_text(dashes):
    outcome = parse([f"{dashes}help"], {})
    assert (outcome.code, outcome.on_stdout) == (0, True)
    assert "--embedded" in outcome.text
    assert "/new?size=3" in outcome.text
    outcome = parse([f"{dashes}version"], {})
    assert outcome.text.startswith("kvraft-discovery ")
