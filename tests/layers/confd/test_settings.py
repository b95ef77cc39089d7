"""The settings of confd: defaults, precedence and validation."""

import signal

import pytest

from kvraft import __version__
from kvraft.layers.confd import settings, toml
from kvraft.layers.confd.settings import ConfdSettings, Exit


def parse(*argv, environ=None, file=None):
    def load(path):
        assert path == "/etc/confd/confd.toml"
        if file is None:
            raise FileNotFoundError(path)
        return toml.parse(file.encode())

    return settings.parse(argv, environ or {}, load)


def read(*argv, environ=None, file=""):
    found = parse(*argv, environ=environ, file=file)
    assert isinstance(found, ConfdSettings), found
    return found


def test_defaults_are_those_of_confd():
    found = read()
    assert (found.backend, found.node) == ("etcd", ("http://127.0.0.1:4001",))
    assert (found.confdir, found.interval, found.prefix) == ("/etc/confd", 600, "")
    assert [found.watch, found.onetime, found.noop, found.sync_only] == [False] * 4


FILE = """
nodes = ["http://file:1", "http://file:2"]
prefix = "/file"
noop = true
interval = 5
client_cakeys = "file.pem"
watch = true
"""


def test_flag_overrides_file_and_file_overrides_environment():
    environ = {"ETCDCTL_PEERS": "http://env:1, http://env:2", "CONFD_CLIENT_CAKEYS": "env.pem"}
    by_variable = read(environ=environ)
    assert by_variable.node == ("http://env:1", "http://env:2")
    assert by_variable.client_ca_keys == "env.pem"
    by_file = read(environ=environ, file=FILE)
    assert by_file.node == ("http://file:1", "http://file:2")
    assert (by_file.client_ca_keys, by_file.prefix, by_file.interval) == ("file.pem", "/file", 5)
    assert (by_file.noop, by_file.watch) == (True, True)
    args = ("-node=http://flag:1", "--node", "http://flag:2", "-prefix", "/flag", "-noop=false")
    by_flag = read(*args, "-interval=7", "-client-ca-keys=f.pem", environ=environ, file=FILE)
    assert by_flag.node == ("http://flag:1", "http://flag:2")
    assert (by_flag.client_ca_keys, by_flag.prefix, by_flag.interval) == ("f.pem", "/flag", 7)
    assert not by_flag.noop
    assert by_flag.watch


def test_node_accepts_comma_separated_urls():
    both = ("http://a:1", "http://b:2")
    assert read("-node", "http://a:1,http://b:2").node == both
    assert read("-node=http://a:1, ", "-node=http://b:2").node == both
    assert read(file='nodes = ["http://a:1,http://b:2"]').node == both


def test_unknown_names_in_the_file_are_reported():
    (remark,) = read(file='prefix = "/a"\nnode = "http://a:1"').remarks
    assert remark.startswith("/etc/confd/confd.toml: line 2: node: unknown setting ignored")
    assert remark.endswith("; did you mean nodes?")


def test_credentials_are_used_only_with_basic_auth():
    assert read("-username=a", "-password=b").username == ""
    found = read("-username=a", "-password=b", "-basic-auth")
    assert (found.username, found.password) == ("a", "b")


@pytest.mark.parametrize("name", ["HUP", "SIGHUP", "hup"])
def test_exec_signal_accepts_any_spelling_of_signal_name(name):
    found = read("-watch", "-exec", "nginx -g 'daemon off;'", "-exec-signal", name)
    assert (found.exec, found.exec_signal) == ("nginx -g 'daemon off;'", signal.SIGHUP)


def test_srv_record_defaults_to_name_under_srv_domain():
    assert read("-srv-domain=example.com").srv_record == "_etcd._tcp.example.com."
    assert read("-srv-domain=example.com", "-srv-record=_x._tcp.y").srv_record == "_x._tcp.y"
    assert read().srv_record == ""


@pytest.mark.parametrize(
    ("argv", "file", "code", "text"),
    [
        (["-version"], None, 0, f"kvraft-confd {__version__}"),
        (["-help"], None, 0, "kvraft-confd -onetime -node"),
        (["-bogus"], None, 2, "flag provided but not defined: -bogus"),
        (["-secret-keyring=k"], None, 2, "is no longer supported"),
        (["-noop", "false"], None, 2, "unexpected argument: false"),
        (["-backend=consul"], None, 1, 'Invalid backend "consul"'),
        (["-log-level=bogus"], None, 1, 'not a valid level: "bogus"'),
        (["-interval=0"], None, 1, "at least 1 second"),
        (["-diff"], None, 1, "-diff requires -noop"),
        (["-noop", "-exit-code"], None, 1, "requires -onetime and -noop"),
        (["-exec=x"], None, 1, "-exec requires -watch"),
        (["-exec=x", "-watch", "-onetime"], None, 1, "cannot be combined with -onetime or -noop"),
        (["-exec=x", "-watch", "-noop"], None, 1, "cannot be combined with -onetime or -noop"),
        (["-exec-kill-after=soon"], None, 2, "expected a duration such as"),
        (["-exec-signal=HUP"], None, 1, "-exec-signal requires -exec"),
        (
            ["-exec-signal=HOP"],
            None,
            2,
            'invalid value "HOP" for flag -exec-signal: expected a signal name',
        ),
        ([], "a = [", 1, "/etc/confd/confd.toml: line 1: "),
        ([], "\nnoop = 1", 1, "/etc/confd/confd.toml: line 2: noop: toml: cannot load"),
        ([], "interval = -1", 1, "/etc/confd/confd.toml: line 1: interval: parse error"),
        (["-noop"], "noop = 1", 1, "line 1: noop"),
    ],
)
def test_help_version_and_invalid_settings_exit_with_message(argv, file, code, text):
    found = parse(*argv, file=file)
    assert isinstance(found, Exit)
    assert found.code == code
    assert text in found.text
    assert found.on_stdout == (code == 0)


def test_unreadable_config_file_is_named_in_error():
    def load(path):
        raise PermissionError(13, "Permission denied", path)

    assert settings.parse([], {}, load) == Exit(1, "/etc/confd/confd.toml: Permission denied\n")


def test_v3_backend_is_rejected_with_a_hint():
    assert "--enable-v3" in parse("-backend", "etcdv3").text


@pytest.mark.parametrize("flag", ["-username", "-file", "-exec-kill-after"])
def test_flag_without_effect_is_named(flag):
    (remark,) = read(flag, "1s").remarks
    assert remark.startswith(flag)


def test_missing_config_file_is_named_only_if_it_was_given():
    assert not parse().remarks
    assert "does not exist" in parse("-config-file", "/etc/confd/confd.toml").remarks[0]
