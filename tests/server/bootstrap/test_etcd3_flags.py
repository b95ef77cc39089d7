"""The flags, variables and configuration file of etcd 3."""

import json
import logging
import os
import re
import signal
import ssl
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from ssl import TLSVersion
from tempfile import TemporaryDirectory

import pytest

from jepsen_like.cluster.members import free_ports, release_ports
from kvraft.lib.net.tls import TlsError
from kvraft.lib.versions import V3_SERVER_VERSION
from kvraft.server.api.password import BCRYPT_COST
from kvraft.server.bootstrap import etcd3_flags, server_flags, settings
from kvraft.server.transport.tls import Tls
from tests.server.bootstrap.helpers import parsed, shown
from tests.server.transport.authority import Authority

SUITE = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
AES128, AES256 = "TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384"
CHACHA20 = "TLS_CHACHA20_POLY1305_SHA256"
# The keys and the kinds of values of etcd's sample file.
SAMPLE = f"""\
name: 'one'
data-dir:
quota-backend-bytes: 0
listen-client-urls: http://localhost:2379
initial-advertise-peer-urls: http://localhost:2380
discovery: ""
discovery-srv:
initial-cluster:
strict-reconfig-check: no
proxy: off
client-transport-security:
  cert-file:
  auto-tls: false
peer-transport-security:
  cert-file: /c
  client-cert-auth: true
  allowed-cn: []
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr, default, /log]
auto-compaction-retention: "1"
experimental-watch-progress-notify-interval: 5000000000
cipher-suites: [
  {SUITE},
  TLS_RSA_WITH_AES_256_CBC_SHA
]
tls-min-version: 'TLS1.2'
socket-options: {{reuse-address: true, reuse-port: true}}
max-request-bytes: 1.048576e+06
---
"""
HTTPS = "listen-client-urls: https://[::]:1\n"
# The mistakes of a widely copied Kubernetes tutorial.
TUTORIAL = """\
data-dir: d
enable-v3: true
listen-client-urls: https://[::]:1
listen-peer-urls: https://[::]:2
client-transport-security:
  {ca-file: /old, cert-file: /c, key-file: /k, trusted-ca-file: /ca, client-cert-auth: true,
   auto-tls: true}
peer-transport-security:
  {cert-file: /c, key-file: /k, trusted-ca-file: /ca, peer-client-cert-auth: true, auto-tls: true}
"""


def rejection(*words, environ=None):
    outcome = settings.parse(words, environ or {})
    assert outcome.code
    return outcome.stderr + "\n".join(shown(outcome))


def warnings_of(found):
    return [line for line in shown(found) if line[0] == "W"]


@pytest.fixture
def config(tmp_path):
    def write(text, encoding="utf-8"):
        (tmp_path / "etcd.yml").write_text(text, encoding)
        return f"--config-file={tmp_path}/etcd.yml"

    return write


@pytest.mark.parametrize(("encoding", "end"), [("utf-8", "\n"), ("utf-16", " \r\n")])
def test_config_file_replaces_flags_and_variables(config, encoding, end):
    flag = config(SAMPLE.replace("\n", end), encoding)
    environ = {"ETCD_FORCE_NEW_CLUSTER": "true", "ETCD_CONFIG_FILE": flag.partition("=")[2]}
    found = parsed("--name=two", "--enable-v3", "--check", environ=environ)
    assert shown(found)[0].endswith("etcd.yml, and ignoring --name, ETCD_FORCE_NEW_CLUSTER")
    assert (found.name, found.force_new_cluster, found.check) == ("one", False, True)
    assert (found.proxy, found.strict_reconfig_check) == ("off", False)
    assert found.v3.max_request_bytes == 1 << 20
    assert found.v3[3:6] == (3600, 0, 5)
    assert (found.log_level, found.log_format) == (logging.DEBUG, "json")
    assert found.log_outputs == ("stderr", "/log")
    assert found.peer_tls[:5] == ("/c", "", True, "", "ECDHE-ECDSA-AES128-GCM-SHA256:AES256-SHA")
    assert found.client_tls[:3] == ("", "", False)
    settings.check_new_cluster(found)


@pytest.mark.parametrize("name", ["trusted-ca-file", "ca-file", "client-cert-auth"])
@pytest.mark.parametrize("side", ["client", "peer"])
def test_config_file_must_not_drop_a_ca(side, name):
    name = name if side == "client" else f"peer-{name}"
    variable = f"ETCD_{name.upper().replace('-', '_')}"
    other = "peer" if side == "client" else "client"
    with TemporaryDirectory() as directory:
        file = Path(directory, "etcd.yml")
        flag = f"--config-file={file}"
        for text in (
            "name: a",
            f"{side}-transport-security: {{cert-file: c, key-file: k}}",
            f"{other}-transport-security: {{trusted-ca-file: ca}}",
        ):
            file.write_text(text)
            assert isinstance(settings.parse([flag], {variable: "true"}), settings.Exit)
            assert f"remove {variable}" in rejection(flag, "--check", environ={variable: "true"})
            assert f"remove --{name}" in rejection(flag, f"--{name}=true")
        parsed(flag, environ={variable: "false" if name.endswith("auth") else ""})
        file.write_text(f"{side}-transport-security: {{cert-file: c, trusted-ca-file: ca}}")
        found = parsed(flag, environ={variable: "true"})
        assert getattr(found, f"{side}_tls")[2:4] == (True, "ca")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("peer-transport-security: true", "line 1: expected YAML lines"),
        ("peer-transport-security: {allowed-cn: [a], cert-file: c}", "allowed-cn is not supported"),
        (f"{HTTPS}client-transport-security: {{auto-tls: yes}}", "--auto-tls is not supported"),
        (f"{HTTPS}client-transport-security: {{Allowed-Hostname: [a]}}", "hostname is not support"),
        ("discovery-config: {token: t}", "line 1: .* use initial-cluster"),
        ("discovery-config: {endpoints: [a]}", "line 1: .* use initial-cluster"),
        ("PeerTLSInfo: {ClientCertAuth: true}", "line 1: .* use peer-transport-security"),
        ("name: a\ndata_dir: /data", "line 2: unknown key .* did you mean data-dir"),
        ("data-dir: a\nData-Dir: b", "line 2: Data-Dir is already set in line 1"),
        ("ETCD_NAME=a", "expected YAML lines"),
        ("name: {a: b}", "name takes a value"),
        ("\nsnapshot-count: many", 'line 2: invalid value "many" for snapshot-count'),
        pytest.param("#" * (2 << 20), "larger than", id="large"),
        (" name: a\ndata-dir: d", "line 2: the document has ended"),
    ],
)
def test_invalid_config_file_is_rejected(config, text, error):
    assert re.search(error, rejection(config(text)))


@pytest.mark.parametrize("value", ["", "''", "{}", "{token: '', client: {endpoints: []}}"])
def test_empty_discovery_config_is_accepted(config, value):
    assert parsed(config(f"name: a\ndiscovery-config: {value}")).name == "a"


@pytest.mark.parametrize(
    ("text", "same_as", "warning"),
    [
        ("hearbeat-interval: 200", "", "line 1: .* unknown key .* mean heartbeat-interval"),
        ("zzz: {name: a}", "", 'line 1: ignoring the unknown key "zzz", .*; remove it'),
        ("peer-transport-security:\n  client_cert_auth: true", "", "2: .* mean client-cert-auth"),
        ("name: a\nname: b", "name: b", "line 1: ignoring name, .*; line 2 overrides it"),
        ("name: a\n---\nname: b", "name: a", "line 2: ignoring the second document"),
        ("name: a\n---\n---\n]", "name: a", "line 3: ignoring the second document"),
        (
            "peer-transport-security: {key-file: a}\npeer-transport-security: {cert-file: c}",
            "peer-cert-file: c",
            "line 1: ignoring peer-transport-security, .*; line 2 overrides it",
        ),
        (
            "peer-transport-security: {key-file: a}\npeer-key-file: b",
            "peer-key-file: a",
            "line 2: ignoring peer-key-file, .*; line 1 overrides it",
        ),
    ],
)
def test_key_without_effect_in_etcd_is_ignored_with_a_warning(config, text, same_as, warning):
    found = parsed(config(text))
    assert found._replace(lines=()) == parsed(config(same_as))._replace(lines=())
    (line,) = (line for line in warnings_of(found) if "no effect in etcd" in line)
    assert re.search(warning, line)


def test_own_key_overrides_a_merged_one_without_a_warning(config):
    found = parsed(config("data-dir: own\n<<: {data-dir: base, name: a}"))
    assert (found.data_dir, found.name) == ("own", "a")
    assert not [line for line in warnings_of(found) if "no effect in etcd" in line]


def test_keys_match_in_any_case_as_in_etcd(config):
    found = parsed(config("Data-Dir: d\nPeer-Transport-Security: {CLIENT-CERT-AUTH: true}"))
    assert (found.data_dir, found.peer_tls.client_cert_auth) == ("d", True)


def test_the_file_of_a_common_tutorial_keeps_mutual_tls(config):
    found = parsed(config(TUTORIAL))
    assert found.client_tls[:4] == found.peer_tls[:4] == ("/c", "/k", True, "/ca")
    ignored = re.findall(r'ignoring (?:the unknown key ")?([\w-]+)', "".join(warnings_of(found)))
    assert ignored == ["peer-client-cert-auth", "--auto-tls", "--peer-auto-tls", "--ca-file"]


CLIENT_TLS = "listen-client-urls=https://[::]:1 advertise-client-urls=https://a:1"
PEER_TLS = "listen-peer-urls=https://[::]:2"


def variables_of(given):
    pairs = (word.split("=", 1) for word in given.split())
    return {"ETCD_" + name.upper().replace("-", "_"): value for name, value in pairs}


@pytest.fixture(params=["flags", "variables", "file"])
def from_source(request, config):
    """Parses `name=value` words from each source of settings, with v3."""

    def parse(given):
        pairs = [word.split("=", 1) for word in f"data-dir=d enable-v3=true {given}".split()]
        if request.param == "file":
            return settings.parse([config("".join(f"{a}: {b}\n" for a, b in pairs))], {})
        if request.param == "flags":
            return settings.parse([f"--{a}={b}" for a, b in pairs], {})
        return settings.parse([], variables_of(" ".join(map("=".join, pairs))))

    return parse


@pytest.mark.parametrize("size", [(10 << 20) + 1, 100 << 20, (1 << 64) - 1])
def test_request_limit_above_the_maximum_selects_the_maximum(from_source, size):
    found, highest = (from_source(f"max-request-bytes={one}") for one in (size, 10 << 20))
    assert found.v3.max_request_bytes == highest.v3.max_request_bytes == 10 << 20
    assert ["using 10485760" in line for line in warnings_of(found)] == [True]
    assert not warnings_of(highest)


@pytest.mark.parametrize(
    ("setting", "others"),
    [
        ("auto-tls=true", f"cert-file=/c {CLIENT_TLS}"),
        ("auto-tls=true", PEER_TLS),
        ("peer-auto-tls=true", f"peer-cert-file=/c {PEER_TLS}"),
        ("peer-auto-tls=true", f"cert-file=/c {CLIENT_TLS}"),
        ("client-crl-file=/crl", PEER_TLS),
        ("peer-cert-allowed-cn=a", ""),
        ("peer-client-cert-file=/c", f"peer-cert-file=/c {PEER_TLS}"),
        ("client-key-file=/k", f"key-file=/k {CLIENT_TLS}"),
        ("discovery-srv-name=a", ""),
        ("auto-compaction-retention=1h", "auto-compaction-mode=revision"),
    ],
)
def test_setting_without_effect_in_etcd_is_ignored_with_a_warning(from_source, setting, others):
    found, without = from_source(f"{setting} {others}"), from_source(others)
    assert found._replace(lines=(), from_environment=0) == without._replace(
        lines=(), from_environment=0
    )
    (line,) = warnings_of(found)
    assert "has no effect" in line
    assert setting.partition("=")[0] in line.lower().replace("_", "-")


@pytest.mark.parametrize(
    ("given", "error"),
    [
        (f"auto-tls=true peer-cert-file=/c {CLIENT_TLS}", "generates no certificates"),
        (f"peer-auto-tls=true cert-file=/c {PEER_TLS}", "generates no certificates"),
        (f"peer-crl-file=/crl {PEER_TLS}", "revoked certificates"),
        ("client-crl-file=/crl cert-file=/c bind-addr=10.0.0.1:1", "revoked certificates"),
        (f"client-cert-allowed-hostname=a {CLIENT_TLS}", "use a CA that signs no others"),
    ],
)
def test_missing_protection_that_etcd_would_apply_fails_startup(from_source, given, error):
    outcome = from_source(given)
    assert outcome.code == 1
    assert error in shown(outcome)[-1]


@pytest.mark.parametrize(
    "words",
    [
        "--peer-cert-allowed-cn=a --proxy=on --initial-cluster=a=https://a:1",
        "--peer-client-cert-file=/other --peer-cert-file=/c",
        "--discovery-srv-name=a --discovery-srv=example.com",
    ],
)
def test_unsupported_flag_that_affects_outgoing_connections_is_rejected(words):
    assert f"{words.partition('=')[0]} is not supported" in rejection(*words.split())


@pytest.mark.parametrize(
    ("given", "error", "needed_with"),
    [
        ("enable-grpc-gateway=false enable-v3=true", "gateway is always served", ""),
        ("auth-token=jwt,sign-method=RS256", "use simple", None),
        (f"bcrypt-cost={BCRYPT_COST + 1}", f"hashed with cost {BCRYPT_COST}", None),
        ("discovery-password=secret", "no v3 discovery", None),
        ("discovery-endpoints=http://a:1", "no v3 discovery", "enable-v3=true"),
        ("tls-min-version=1.3", "expected one of TLS1.2, TLS1.3", PEER_TLS),
        ("tls-min-version=TLS1.3 tls-max-version=TLS1.2", "must not exceed", CLIENT_TLS),
        ("cipher-suites=AES256-SHA", "unknown cipher suite 'AES256-SHA'", CLIENT_TLS),
        ("cipher-suites=TLS_RSA_WITH_RC4_128_SHA tls-max-version=TLS1.2", "than RC4", PEER_TLS),
        ("config-file=/no/such/file", "No such file", ""),
        ("log-level=warning", "expected one of", None),
        ("quota-backend-bytes=8GB", "parse error", None),
        ("auto-compaction-retention=soon enable-v3=true", "must be hours", None),
    ],
)
def test_unusable_variable_fails_startup_only_if_ignoring_it_is_unsafe(given, error, needed_with):
    """`needed_with` has the settings that make it unsafe. An unusable flag always fails."""
    texts = [rejection(*(f"--{word}" for word in given.split()))]
    if needed_with is not None:
        texts.append(rejection(environ=variables_of(f"{given} {needed_with}")))
    if needed_with != "":
        environ = variables_of(given if needed_with else f"{given} {CLIENT_TLS} {PEER_TLS}")
        warning = f"W | flags: ignoring {next(iter(environ))}: "
        (line,) = (line for line in shown(parsed(environ=environ)) if line.startswith(warning))
        texts.append(line)
    assert all(error in text and "secret" not in text for text in texts)


@pytest.mark.parametrize("value", ["true", "x y", "99999999999"])
def test_etcd_3_variables_never_fail_startup_without_tls(value):
    for name in etcd3_flags.NAMES - {"config-file"} | {"enable-v3"}:
        assert parsed(environ=dict.fromkeys(variables_of(f"{name}="), value))
    assert parsed(environ=variables_of(f"tls-min-version=TLS1.1 {PEER_TLS}"))
    assert parsed(environ=variables_of("cipher-suites=x listen-metrics-urls=https://a:1"))
    assert "ETCD_SNAPSHOT_COUNT" in rejection(environ={"ETCD_SNAPSHOT_COUNT": "x y"})


@pytest.mark.parametrize(
    ("source", "other", "with_data", "text", "expected"),
    [
        ("variable", "flag", "", "data-dir: f", "d"),
        ("variable", "flag", "d", "name: f", "d"),
        ("variable", "flag", "d", None, "d"),
        ("variable", "flag", "f", "data-dir: f", None),
        ("variable", "flag", "d", "data-dir: f\nclient-transport-security: {cert-file: c}", None),
        ("variable", "flag", "d", "data-dir: ./d/", "./d/"),
        ("variable", "variable", "", "data-dir: f", "f"),
        ("variable", "variable", "d", "data-dir: f", "d"),
        ("variable", "variable", "d f", "data-dir: f", "f"),
        ("variable", "name", "d.etcd", "data-dir: f", "d.etcd"),
        ("flag", "flag", "", "data-dir: f", None),
        ("flag", "variable", "", "data-dir: f", "f"),
        ("flag", "variable", "d", "data-dir: f", None),
    ],
)
def test_the_file_never_silently_selects_another_data_directory(
    tmp_path, monkeypatch, source, other, with_data, text, expected
):
    monkeypatch.chdir(tmp_path)
    for name in with_data.split():
        (tmp_path / name / "member").mkdir(parents=True)
    if text is not None:
        (tmp_path / "etcd.yml").write_text(text)
    words = {"flag": ["--data-dir=d"], "name": ["--name=d"], "variable": []}[other]
    environ = {"ETCD_DATA_DIR": "d"} if other == "variable" else {}
    if source == "flag":
        words.append("--config-file=etcd.yml")
    else:
        environ["ETCD_CONFIG_FILE"] = "etcd.yml"
    if expected is None:
        assert "directory f, but the other settings select d;" in rejection(*words, environ=environ)
    else:
        found = parsed(*words, environ=environ)
        assert found.data_dir == expected
        assert ("ignoring ETCD_CONFIG_FILE" in shown(found)[0]) == expected.startswith("d")


def test_enable_v3_keeps_the_defaults_of_a_valid_v2_configuration():
    both = "--initial-cluster=default=http://localhost:2380,default=http://localhost:7001"
    for words in ([], [both], ["--proxy=on", "--initial-advertise-peer-urls=http://a:1"]):
        assert parsed("--enable-v3", *words)[:13] == parsed(*words)[:13]


@pytest.mark.ci
def test_flag_with_an_empty_value_counts_as_unset():
    base = ["--enable-v3", "--initial-cluster=default=http://a:1"]
    unset = parsed(*base)._replace(given=None)
    flags = server_flags.new_flag_set()
    for name in {*flags.names()} - {"name", "initial-cluster", "initial-cluster-token"}:
        if not flags.is_boolean(name):
            assert parsed(*base, f"--{name}=")._replace(given=None, lines=unset.lines) == unset
    assert parsed("--initial-cluster=").initial_cluster == parsed().initial_cluster
    assert parsed("--initial-cluster=", "--discovery-srv=", "--discovery=http://a/b").discovery
    assert parsed("--join=http://a:1", "--initial-advertise-peer-urls=http://b:1", "--discovery=")
    assert parsed("--snapshot-count=", environ={"ETCD_SNAPSHOT_COUNT": "7"}).snapshot_count == 7
    assert "invalid boolean value" in rejection("--client-cert-auth=")


def test_version_flag_prints_the_version_of_the_enabled_api(config):
    for words, environ, version in [
        ([], {}, "2.3.8"),
        (["--enable-v3"], {}, V3_SERVER_VERSION),
        ([], {"ETCD_ENABLE_V3": "true", "ETCD_SNAPSHOT_COUNT": "x"}, V3_SERVER_VERSION),
        ([config("enable-v3: true")], {}, V3_SERVER_VERSION),
    ]:
        text = settings.parse([*words, "--version"], environ).stdout
        assert text.startswith(f"etcd Version: {version}\n")


def test_ignored_tuning_flags_share_one_log_line_and_defaults_are_accepted():
    words = """--data-dir=d --enable-v3 --auto-tls=false --auth-token simple --bcrypt-cost=8
        --peer-crl-file= --experimental-initial-corrupt-check --quota-backend-bytes -1
        --feature-gates=InitialCorruptCheck=true --experimental-corrupt-check-time=4m""".split()
    found = parsed(*words, environ={"ETCD_METRICS": "extensive"})
    assert (found.v3.quota_bytes, found.corrupt_check_interval_s) == ((1 << 63) - 1, 240)
    (line,) = shown(found)
    assert line.endswith(": --experimental-initial-corrupt-check, --feature-gates, --metrics")


@pytest.mark.parametrize(
    ("words", "warnings"),
    [
        ("--enable-v2 --trusted-ca-file=/ca", []),
        ("--log-level=WARN --enable-v3=false", []),
        ("--enable-v3 --trusted-ca-file=/ca", []),
        ("--pre-vote", ["need --enable-v3"]),
        ("--enable-v2=false", ["need --enable-v3"]),
        ("--enable-v2=false --enable-v3", []),
        ("--enable-v2=false --enable-v3 --proxy=on", ["set it on the members"]),
        ("--enable-v3 --cipher-suites=TLS_RSA_WITH_RC4_128_SHA", ["only TLS 1.3"]),
    ],
)
def test_differences_from_etcd_3_are_logged(words, warnings):
    lines = warnings_of(parsed("--data-dir=d", *words.split()))
    assert all(text in line for text, line in zip(warnings, lines, strict=True))


def test_only_an_explicit_setting_disables_v2(config):
    assert parsed("--enable-v2=false").enable_v2 is False
    assert parsed("--enable-v3", "--enable-v2=false").enable_v2 is False
    assert parsed("--enable-v3", environ={"ETCD_ENABLE_V2": "false"}).enable_v2 is False
    assert parsed("--enable-v3", config("enable-v2: false")).enable_v2 is False
    for words in ("--enable-v3", "--enable-v3 --enable-v2"):
        assert parsed(*words.split(), environ={"ETCD_ENABLE_V2": ""}).enable_v2 is not False


def test_a_trusted_ca_requires_certificates(config):
    words = "--cert-file=/c --trusted-ca-file=/ca --peer-cert-file=/c --peer-trusted-ca-file=/ca"
    text = """client-transport-security: &tls {cert-file: /c, trusted-ca-file: /ca}
peer-transport-security: {<<: *tls, cert-file: /p}"""
    for more in (config(text), "--logger=zap", "--enable-v3", "--debug"):
        found = parsed(*words.split(), more)
        assert found.client_tls.client_cert_auth is found.peer_tls.client_cert_auth is True
    assert not parsed(config(text), "--enable-v3").v3.trusts_common_name


@pytest.mark.parametrize(("more", "is_required"), [("--debug", False), ("--log-level=warn", True)])
def test_an_explicit_false_applies_unless_other_settings_are_those_of_etcd_3(more, is_required):
    found = parsed("--cert-file=/c", "--trusted-ca-file=/ca", "--client-cert-auth=false", more)
    assert found.client_tls.client_cert_auth is is_required
    assert any("despite --client-cert-auth=false" in line for line in shown(found)) is is_required


def test_cipher_suites_must_fit_the_key(tmp_path):
    files = Authority(tmp_path).issue("own")._replace(ciphers="ECDHE-RSA-AES128-GCM-SHA256")
    assert "only TLS 1.3 clients" in "".join(Tls.load(files, peer=True).problems(time.time()))
    with pytest.raises(TlsError, match="fits the key type"):
        Tls.load(files._replace(max_version=TLSVersion.TLSv1_2), peer=True)


@pytest.mark.realetcd
def test_every_flag_of_the_installed_etcd_is_known():
    text = subprocess.run(["etcd", "--help"], capture_output=True, text=True, check=False)
    names = set(re.findall(r"^  --([\w-]+)", text.stdout + text.stderr, re.MULTILINE))
    assert "pre-vote" in names
    assert names <= set(server_flags.new_flag_set().names())


def handshake(server, client):
    """Return the negotiated cipher suite."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname="localhost"), server.wrap_bio(up, down, True)
    for end in ends * 3:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return ends[0].cipher()[0]


@pytest.mark.parametrize(
    ("words", "client_max", "expected"),
    [
        (f"--cipher-suites={SUITE}", TLSVersion.TLSv1_2, "ECDHE-ECDSA-AES128-GCM-SHA256"),
        (f"--cipher-suites={SUITE} --tls-max-version=TLS1.2", TLSVersion.TLSv1_3, "ECDHE-ECDSA"),
        (f"--cipher-suites={SUITE}", TLSVersion.TLSv1_3, "TLS_"),
        ("--cipher-suites=TLS_AES_128_GCM_SHA256", TLSVersion.TLSv1_2, None),
        ("--tls-min-version=TLS1.3", TLSVersion.TLSv1_2, None),
    ],
)
def test_tls_restrictions_apply_in_both_directions(tmp_path, words, client_max, expected):
    ca = Authority(tmp_path)
    files = ca.issue("own", auth=False)
    tls = Tls.load(files._make(files[:4] + parsed(*words.split()).peer_tls[4:]), peer=True)
    client, server = ca.context(), ca.server_context()
    client.maximum_version = server.maximum_version = client_max
    for pair in ((tls.server_context(), client), (server, tls.client_context())):
        if expected:
            assert handshake(*pair).startswith(expected)
        else:
            with pytest.raises(ssl.SSLError):
                handshake(*pair)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("suites", "configured", "offered", "expected"),
    [
        ("", "", [AES256, CHACHA20, AES128], AES128),
        ("", "", [AES256, CHACHA20], AES256),
        ("", "", [CHACHA20, AES128], CHACHA20),
        (SUITE, "", [AES256, AES128], AES128),
        (AES128, "", [AES256, AES128], AES128),
        (AES256, "", [AES128, AES256], AES256),
        ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "", [AES128, AES256], AES256),
        ("", f"{AES256}:{AES128}:{CHACHA20}", [CHACHA20, AES128, AES256], AES256),
        ("", CHACHA20, [AES128, CHACHA20], CHACHA20),
    ],
)
def test_tls_13_prefers_aes_128_unless_configured_otherwise(
    tmp_path, suites, configured, offered, expected
):
    ca = Authority(tmp_path)
    files = ca.issue("own", auth=False)
    # OpenSSL reads its configuration once, so the server needs a process of its own.
    (tmp_path / "openssl.cnf").write_text(
        f"openssl_conf=a\n[a]\nssl_conf=b\n[b]\nsystem_default=c\n[c]\nCiphersuites={configured}"
        if configured
        else ""
    )
    code = f"""
import ssl
from {__name__} import Tls, handshake, parsed
flags = {[f"--cert-file={files.cert_file}", f"--key-file={files.key_file}"]}
server = Tls.load(parsed(*flags, "--cipher-suites={suites}").client_tls, peer=False)
client = ssl.create_default_context(cafile={files.trusted_ca_file!r})
client.verify_flags &= ~ssl.VERIFY_X509_STRICT
client.set_ciphersuites({":".join(offered)!r})
print(handshake(server.server_context(), client))
"""
    environ = os.environ | {"OPENSSL_CONF": str(tmp_path / "openssl.cnf")}
    assert subprocess.check_output([sys.executable, "-c", code], env=environ).split() == [
        expected.encode()
    ]


@pytest.mark.ci
def test_variables_of_etcd_3_reach_the_process(tmp_path):
    command = [sys.executable, "-m", "kvraft"]
    environ = os.environ | variables_of(f"enable-v3=true log-outputs={tmp_path}/no/log")
    run = partial(subprocess.run, env=environ, capture_output=True, text=True, timeout=60)
    assert run([*command, "--version"]).stdout.startswith(f"etcd Version: {V3_SERVER_VERSION}")
    (tmp_path / "file").touch()
    log = run([*command, f"--data-dir={tmp_path}/file"]).stderr  # it fails after the log is set up
    assert "logging to standard error" in log
    assert f"etcd Version: {V3_SERVER_VERSION}" in log


@pytest.mark.ci
def test_the_command_line_of_kubeadm_starts_a_member(tmp_path):
    ports = free_ports(3)
    client, peer, metrics = (f"127.0.0.1:{port}" for port in ports)
    files = Authority(tmp_path).issue("etcd")
    words = f"""--advertise-client-urls=https://{client} --listen-client-urls=https://{client}
        --initial-advertise-peer-urls=https://{peer} --listen-peer-urls=https://{peer}
        --initial-cluster=a=https://{peer} --name=a --data-dir={tmp_path}/data
        --listen-metrics-urls=http://{metrics} --snapshot-count=10000
        --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s
        --feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s
        --logger=zap --log-outputs={tmp_path}/log,stdout""".split()
    for prefix in ("--", "--peer-"):
        words += (f"{prefix}cert-file={files.cert_file}", f"{prefix}key-file={files.key_file}")
        words += (f"{prefix}client-cert-auth=true", f"{prefix}trusted-ca-file={files[3]}")
    command = [sys.executable, "-m", "kvraft", *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert any("initial cluster version" in json.loads(x)["msg"] for x in process.stdout)
        finally:
            process.send_signal(signal.SIGKILL)
            release_ports(ports)
    assert "need --enable-v3" in (tmp_path / "log").read_text()


def test_size_in_a_config_file_may_have_an_exponent(config):
    found = parsed(config("name: 8e9\ndata-dir: d\nenable-v3: true\nmax-request-bytes: 2e6"))
    assert (found.name, found.v3.max_request_bytes) == ("8e9", 2_000_000)


OWN_URLS = ("--listen-client-urls=http://[::1]:1", "--advertise-client-urls=http://[::1]:1")


@pytest.mark.parametrize(
    ("variable", "value", "words"),
    [
        ("ETCD_ADDR", "etcd:2379", ()),
        ("ETCD_ADDR", "http://127.0.0.1:2379", ()),
        ("ETCD_ADDR", "127.0.0.1:99999", ()),
        ("ETCD_ADDR", "127.0.0.1:2379", OWN_URLS),
        ("ETCD_BIND_ADDR", "127.0.0.1:2379", OWN_URLS),
        ("ETCD_PEER_ADDR", "10.0.0.1:2380", ("--listen-peer-urls=http://[::1]:2",)),
        ("ETCD_PEERS", "http://etcd:2379", ()),
        ("ETCD_PEERS_FILE", "peers", ()),
    ],
)
def test_applications_variable_stops_only_a_member_without_v3(variable, value, words):
    found = parsed(*words, environ={variable: value, "ETCD_ENABLE_V3": "true"})
    expected = parsed(*words, "--enable-v3")
    assert [line for line in shown(found) if f"ignoring {variable}: " in line]
    assert found._replace(lines=(), from_environment=frozenset()) == expected._replace(lines=())
    assert settings.parse(words, {variable: value}).code == 1


@pytest.mark.parametrize(
    ("words", "environ", "listens_on"),
    [
        (["--enable-v3"], {"ETCD_ADDR": "127.0.0.1:1"}, "127.0.0.1:1"),
        (["--enable-v3"], {"ETCD_ADDR": "[::1]:1", "ETCD_BIND_ADDR": "etcd"}, "[::1]:1"),
        (["--enable-v3"], {"ETCD_ADDR": "127.0.0.1:1", "ETCD_BIND_ADDR": "0.0.0.0:2"}, "0.0.0.0:2"),
        (["--enable-v3"], {"ETCD_ADDR": "10.0.0.1:1"}, "[::]:1"),
        (["--enable-v3", "--addr=127.0.0.1:1"], {}, "[::]:1"),
        ([], {"ETCD_ADDR": "127.0.0.1:1"}, "[::]:1"),
    ],
)
def test_loopback_address_of_a_variable_stays_on_loopback_with_v3(words, environ, listens_on):
    assert parsed(*words, environ=environ).listen_client_urls == (f"http://{listens_on}",)


def test_only_an_explicit_flag_keeps_v2_open_beside_v3_auth():
    assert parsed("--enable-v3").enable_v2 is None
    assert parsed("--enable-v3", "--enable-v2").enable_v2 is True
    assert parsed().enable_v2 is None
