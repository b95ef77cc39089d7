"""The flags and environment variables of flanneld, and their validation."""

import re

import pytest

from kvraft.errors import KvraftError
from kvraft.layers.flannel import settings
from kvraft.layers.flannel.main import make_client
from kvraft.layers.flannel.settings import USAGE, Exit, parse


def test_defaults_are_those_of_flanneld():
    parsed = parse([], {})
    assert parsed.store_access.endpoints == ("http://127.0.0.1:4001", "http://127.0.0.1:2379")
    assert parsed.etcd_prefix == "/coreos.com/network"
    assert parsed.subnet_file == "/run/flannel/subnet.env"
    assert parsed.subnet_lease_renew_margin == 60
    assert (parsed.healthz_ip, parsed.healthz_port) == ("0.0.0.0", 0)
    assert not any((parsed.ip_masq, parsed.keep_subnet, parsed.status, parsed.net_config))


def test_flags_are_repeatable_and_override_environment():
    args = ["--iface=eth1", "-iface", "10.0.0.1", "-ip-masq=false", "--etcd-prefix", "blue/"]
    variables = {"FLANNELD_IP_MASQ": "true", "FLANNELD_IFACE_REGEX": "eth", "FLANNELD_V": ""}
    parsed = parse(args, variables)
    assert (parsed.iface, parsed.iface_regex) == (("eth1", "10.0.0.1"), ("eth",))
    assert (parsed.ip_masq, parsed.etcd_prefix) == (False, "/blue")


def test_empty_iface_means_the_default_interface():
    assert parse(["-iface="], {}).iface == ()
    assert parse(["-iface=", "-iface=eth1"], {}).iface == ("eth1",)


def test_the_log_contains_no_password():
    parsed = parse([], {"FLANNELD_ETCD_PASSWORD": "secret", "FLANNELD_IFACE": "eth1"})
    assert parsed.store_access.password == "secret"
    texts = [line.text for line in parsed.log_messages]
    assert texts == ["recognized and used environment variable FLANNELD_IFACE=eth1"]


@pytest.mark.parametrize(
    ("args", "variables", "code", "text"),
    [
        (["-help"], {}, 0, "Usage: "),
        (["-version"], {}, 0, "kvraft-flanneld "),
        (["-nope"], {}, 2, "flag provided but not defined: -nope"),
        (["-ip-masq", "true"], {}, 2, "unexpected argument: true"),
        (["-status", "-check"], {}, 2, "use only one of -status and -check"),
        (["-kube-subnet-mgr"], {}, 2, "no longer supported"),
        (["-subnet-lease-renew-margin", "1440"], {}, 1, "out of acceptable range"),
        ([], {"FLANNELD_SUBNET_LEASE_RENEW_MARGIN": "x"}, 1, "FLANNELD_SUBNET_LEASE_RENEW_MARGIN"),
        (["-healthz-port", "65536"], {}, 1, "-healthz-port: 65536 is not a valid port"),
        (["-net-config", "{}"], {}, 1, "Network is missing"),
    ],
)
def test_help_version_and_invalid_flags_exit_with_message(args, variables, code, text):
    result = parse(args, variables)
    assert isinstance(result, Exit)
    assert result.code == code
    assert text in result.text


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (["-etcd-endpoints", "ftp://a:1"], "must use http or https"),
        (["-etcd-certfile", "/x"], r"must both be present\[key: , cert: /x\]"),
        (["-etcd-cafile", "/nowhere/x"], "open /nowhere/x: no such file"),
    ],
)
def test_invalid_tls_files_are_rejected(args, text):
    parsed = parse(args, {})
    with pytest.raises(KvraftError, match=f"^Failed to create SubnetManager: .*{text}"):
        make_client(parsed)


def test_the_help_names_every_flag():
    hidden = {"vmodule", "log_backtrace_at", "kube-subnet-mgr", "kube-api-url", "kubeconfig-file"}
    named = set(re.findall(r"(?<![\w-])-([a-z][a-z-]*)", USAGE)) - {"flanneld"}
    assert named == {flag.name for flag in settings.known_flags()} - hidden | {"help"}


def test_endpoint_without_a_scheme_uses_http():
    client = make_client(parse(["-etcd-endpoints", "http://a:1,b:2"], {}))
    assert sorted(client.endpoints) == ["http://a:1", "http://b:2"]
