"""The flags, variables and configuration file of etcd 3."""

import json
import logging
import re
import signal
import ssl
import subprocess
import sys
import time
from ssl import TLSVersion

import pytest

from jepsen_like.cluster.members import free_ports, release_ports
from kvraft.lib.net.tls import TlsError
from kvraft.server.api.password import BCRYPT_COST
from kvraft.server.bootstrap import server_flags, settings
from kvraft.server.transport.tls import Tls
from tests.server.bootstrap.helpers import parsed, shown
from tests.server.transport.authority import Authority

SUITE = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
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


def rejection(*words, environ=None):
    outcome = settings.parse(words, environ or {})
    assert outcome.code
    return outcome.stderr + "\n".join(shown(outcome))


@pytest.fixture
def config(tmp_path):
    def write(text, encoding="utf-8"):
        (tmp_path / "etcd.yml").write_text(text, encoding)
        return f"--config-file={tmp_path}/etcd.yml"

    return write


@pytest.mark.parametrize(("encoding", "end"), [("utf-8", "\n"), ("utf-16", " \r\n")])
def test_the_file_replaces_flags_and_variables(config, encoding, end):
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


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("client-transport-securty:", "line 1: unknown key .* mean client-transport-security"),
        ("peer-transport-security:\n  client_cert_auth: true", "line 2: .* mean client-cert-auth"),
        ("peer-transport-security:\n  name: a", 'unknown key "name"; remove it'),
        ("peer-transport-security: true", "line 1: expected YAML lines"),
        ("peer-transport-security:\n  allowed-cn: [a]", "peer-cert-allowed-cn is not supported"),
        ("client-transport-security: {auto-tls: yes}", "--auto-tls is not supported"),
        ("ETCD_NAME=a", "expected YAML lines"),
        ("name: {a: b}", "name takes a value"),
        ("name: a\n---\nclient-cert-auth: true", "line 2: found a second document"),
        ("name: a\n---\n---\n]", "line 3: found a second document"),
        ("socket-options:\nname: a\nsocket-options:", "line 3: .* already set in line 1"),
        ("peer-transport-security: {key-file: a}\npeer-key-file: b", "line 2: .* set in line 1"),
        ("\nsnapshot-count: many", 'line 2: invalid value "many" for snapshot-count'),
        pytest.param("#" * (2 << 20), "larger than", id="large"),
    ],
)
def test_invalid_files(config, text, error):
    assert re.search(error, rejection(config(text)))


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ("auto-tls=true", "generates no certificates"),
        ("enable-v3=true enable-grpc-gateway=false", "gateway is always served"),
        ("peer-crl-file=/crl", "revoked certificates"),
        ("client-cert-allowed-hostname=a", "use a CA that signs no others"),
        ("auth-token=jwt,sign-method=RS256", "use simple"),
        (f"bcrypt-cost={BCRYPT_COST + 1}", f"hashed with cost {BCRYPT_COST}"),
        ("discovery-password=secret", "no v3 discovery"),
        ("tls-min-version=TLS1.1", "expected one of TLS1.2, TLS1.3"),
        ("tls-min-version=TLS1.3 tls-max-version=TLS1.2", "must not exceed"),
        ("cipher-suites=AES256-SHA", "unknown cipher suite 'AES256-SHA'"),
        ("cipher-suites=TLS_RSA_WITH_RC4_128_SHA tls-max-version=TLS1.2", "other than RC4"),
        ("config-file=/no/such/file", "No such file"),
    ],
)
def test_rejected_flags_and_their_variables(given, error):
    pairs = [word.split("=", 1) for word in given.split()]
    variables = {"ETCD_" + name.upper().replace("-", "_"): value for name, value in pairs}
    for text in (rejection(*(f"--{word}" for word in given.split())), rejection(environ=variables)):
        assert error in text
        assert "secret" not in text


def test_tuning_flags_share_one_line_and_defaults_are_accepted():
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
        ("--enable-v3 --trusted-ca-file=/ca", ["add --client-cert-auth"]),
        ("--pre-vote", ["need --enable-v3"]),
        ("--enable-v2=false", ["v2 API is always served", "need --enable-v3"]),
        ("--enable-v3 --cipher-suites=TLS_RSA_WITH_RC4_128_SHA", ["only TLS 1.3"]),
    ],
)
def test_differences_from_etcd_3_are_logged(words, warnings):
    lines = [line for line in shown(parsed("--data-dir=d", *words.split())) if line[0] == "W"]
    assert all(text in line for text, line in zip(warnings, lines, strict=True))


def test_a_ca_alone_requires_certificates_only_in_a_configuration_of_etcd_3(config):
    words = "--cert-file=/c --trusted-ca-file=/ca --peer-cert-file=/c --peer-trusted-ca-file=/ca"
    text = """client-transport-security: &tls {cert-file: /c, trusted-ca-file: /ca}
peer-transport-security: {<<: *tls, cert-file: /p}"""
    for more in (config(text), "--logger=zap", "--experimental-initial-corrupt-check", "--debug"):
        found = parsed(*words.split(), more, environ={"ETCD_METRICS": "basic"})
        is_open = more == "--debug"
        assert found.client_tls.client_cert_auth == found.peer_tls.client_cert_auth != is_open
        assert ("add --client-cert-auth" in "".join(shown(found))) == is_open
    assert not parsed(config(text), "--enable-v3").v3.trusts_common_name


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
    authority = Authority(tmp_path)
    files = authority.issue("own", auth=False)
    tls = Tls.load(files._make(files[:4] + parsed(*words.split()).peer_tls[4:]), peer=True)
    client, server = authority.context(), authority.server_context()
    client.maximum_version = server.maximum_version = client_max
    for pair in ((tls.server_context(), client), (server, tls.client_context())):
        if expected:
            assert handshake(*pair).startswith(expected)
        else:
            with pytest.raises(ssl.SSLError):
                handshake(*pair)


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
