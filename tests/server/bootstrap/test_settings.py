"""The server's flags and environment variables, and the settings or errors that result."""

import io
import logging
import re
import ssl

import pytest

from kvraft.server.bootstrap import etcd3_flags, server_flags, settings
from kvraft.server.bootstrap.server_flags import DEFAULT_CLIENT_URLS, DEFAULT_PEER_URLS
from kvraft.server.bootstrap.settings import Exit
from kvraft.server.transport.tls import TlsFiles
from tests.server.bootstrap.helpers import parsed, refusal, shown

HINT = " See 'etcd --help'."
MUST_ADVERTISE = "-advertise-client-urls is required when -listen-client-urls is set explicitly."
LEAVE_OUT = "cannot use --join together with"
MULTIPLE = (
    "multiple discovery or bootstrap flags are set. "
    'Choose one of "initial-cluster", "discovery" or "discovery-srv".'
)


def _good(argv, environ=None):
    return parsed(*argv, environ=environ)


def _bad(argv, environ=None):
    outcome = settings.parse(argv, environ or {})
    assert isinstance(outcome, Exit), outcome
    return outcome


def _no_lookup(host):
    raise AssertionError(f"looked up {host}")


def test_settings_without_flags_have_the_default_values():
    found = _good([])
    assert found.name == "default"
    assert found.data_dir == "default.etcd"
    assert found.wal_dir is None
    assert found.snapshot_count == 10000
    assert (found.heartbeat_ms, found.election_ms) == (100, 1000)
    assert (found.election_ticks, found.request_timeout_ms) == (10, 7000)
    assert found.listen_peer_urls == found.initial_advertise_peer_urls == DEFAULT_PEER_URLS
    assert found.listen_client_urls == found.advertise_client_urls == DEFAULT_CLIENT_URLS
    assert found.initial_cluster == {"default": DEFAULT_PEER_URLS}
    assert (found.initial_cluster_state, found.initial_cluster_token) == ("new", "etcd-cluster")
    assert (found.max_snapshots, found.max_wals) == (5, 5)
    assert (found.cors, found.host_whitelist) == ((), ())
    assert found.strict_reconfig_check
    assert (found.debug, found.log_level, found.log_package_levels) == (False, logging.INFO, ())
    assert found.client_tls == found.peer_tls == TlsFiles()
    assert (found.discovery, found.discovery_proxy, found.discovery_srv) == ("", "", "")
    assert (found.proxy, found.discovery_fallback) == ("off", "proxy")
    assert found.proxy_failure_wait_ms == found.proxy_write_timeout_ms == 5000
    assert found.proxy_refresh_interval_ms == 30000
    assert (found.proxy_dial_timeout_ms, found.proxy_read_timeout_ms) == (1000, 0)
    assert not any((found.force_new_cluster, found.enable_pprof, found.check))
    assert (found.log_format, found.slow_request_ms) == ("text", 500)
    assert found.corrupt_check_interval_s == 600
    settings.check_new_cluster(found, _no_lookup)
    assert shown(found) == [
        "W | etcdmain: no data-dir provided, using default data-dir ./default.etcd"
    ]


def test_member_and_cluster_flags_are_parsed():
    found = _good(
        [
            *("--name", "a", "--data-dir", "/d", "--wal-dir", "/w", "--snapshot-count", "0x10"),
            *("--heartbeat-interval", "10", "--election-timeout", "55"),
            *("--listen-peer-urls", "http://b:1,http://a:1"),
            *("--initial-advertise-peer-urls", "http://c:1"),
            *("--listen-client-urls", "http://:2"),
            *("--advertise-client-urls", "https://outside:443"),
            *("--initial-cluster", "b=http://b:1,a=http://c:1,,b=http://a:9"),
            *("--initial-cluster-state", "existing", "--initial-cluster-token", "t"),
            *("--max-snapshots", "0", "--max-wals", "1", "--cors", "http://x, *"),
            *("--host-whitelist", "one.example,two.example"),
            *("--strict-reconfig-check=false", "--debug", "--enable-v2", "--enable-pprof=T"),
            *("--log-package-levels", "etcdserver=WARNING, raft=C"),
        ]
    )
    assert (found.name, found.data_dir, found.wal_dir) == ("a", "/d", "/w")
    assert (found.snapshot_count, found.heartbeat_ms, found.election_ms) == (16, 10, 55)
    assert found.election_ticks == 5
    assert found.listen_peer_urls == ("http://a:1", "http://b:1")
    assert found.initial_advertise_peer_urls == ("http://c:1",)
    assert found.listen_client_urls == ("http://:2",)
    assert found.advertise_client_urls == ("https://outside:443",)
    assert list(found.initial_cluster.items()) == [
        ("b", ("http://a:9", "http://b:1")),
        ("a", ("http://c:1",)),
    ]
    assert (found.initial_cluster_state, found.initial_cluster_token) == ("existing", "t")
    assert (found.max_snapshots, found.max_wals) == (0, 1)
    assert found.cors == ("http://x", "*")
    assert found.host_whitelist == ("one.example", "two.example")
    assert not found.strict_reconfig_check
    assert (found.debug, found.log_level) == (True, logging.DEBUG)
    assert found.log_package_levels == (
        ("etcdserver", logging.WARNING),
        ("raft", logging.CRITICAL),
    )
    assert found.lines == ()


@pytest.mark.parametrize(
    ("word", "line"),
    [
        ("--nope", "flag provided but not defined: -nope"),
        ("--backend-batch-size=1", "flag provided but not defined: -backend-batch-size"),
        ("--debug=maybe", 'invalid boolean value "maybe" for -debug: parse error'),
    ],
)
def test_invalid_flag_prints_usage(word, line):
    assert _bad([word]) == Exit(2, stderr=f"{line}\n{server_flags.USAGE}")


@pytest.mark.parametrize(
    ("flag", "value", "reason"),
    [
        ("snapshot-count", "x", "parse error"),
        ("initial-cluster-state", "foo", "invalid value"),
        ("proxy", "maybe", "invalid value"),
        ("discovery-fallback", "x", "invalid value"),
        ("listen-peer-urls", "ftp://1:1", "URL scheme must be http or https: {}"),
        ("listen-client-urls", "http://h", 'URL address does not have the form "host:port": {}'),
        ("listen-client-urls", "http://127.0.0.1:1/x", "URL must not contain a path: {}"),
        ("listen-client-urls", "http://127.0.0.1:1/", "URL must not contain a path: {}"),
        ("cors", "http://%zz", 'Invalid CORS origin: parse "{}": invalid URL escape "%zz"'),
        ("peers", "x", 'flag "-peers" is no longer supported.'),
        ("peers-file", "x", 'flag "-peers-file" is no longer supported.'),
        ("addr", "foo:1", "bad IP in address specification"),
        ("addr", "127.0.0.1", "address {}: missing port in address"),
    ],
)
def test_invalid_flag_value_prints_usage(flag, value, reason):
    line = f'invalid value "{value}" for flag -{flag}: {reason.format(value)}'
    assert _bad([f"--{flag}", value]) == Exit(2, stderr=f"{line}\n{server_flags.USAGE}")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("foo --version", "'foo' is not a valid flag."),
        ("--debug false", "'false' is not a valid flag."),
        ("--initial-cluster a=b --discovery x", MULTIPLE),
        ("--discovery-srv a --discovery x", MULTIPLE),
        (
            "--join http://a:1 --discovery-srv a.test",
            f"{LEAVE_OUT} --discovery-srv; remove one of them.",
        ),
        ("--join http://a:1 --proxy on", f"{LEAVE_OUT} --proxy; remove one of them."),
        (
            "--join http://a:1",
            (
                "--join requires --initial-advertise-peer-urls, "
                "so that other members can reach this member."
            ),
        ),
        ("--listen-client-urls http://127.0.0.1:1", MUST_ADVERTISE),
        (
            "--election-timeout 400",
            "-election-timeout[400ms] should be at least as 5 times as -heartbeat-interval[100ms].",
        ),
        (
            "--election-timeout 50001",
            "-election-timeout[50001ms] is too long, and should be set less than 50000ms.",
        ),
        (
            "--addr 127.0.0.1:1 --listen-client-urls http://127.0.0.1:1",
            "Set only one of flags -listen-client-urls and -bind-addr.",
        ),
        ("--heartbeat-interval 0", "-heartbeat-interval[0ms] should be greater than 0ms."),
    ],
)
def test_inconsistent_flags_fail_verification(line, reason):
    outcome = _bad(line.split())
    assert (outcome.code, outcome.stdout, outcome.stderr) == (1, "", "")
    wanted = [f"E | etcdmain: error verifying flags, {reason}{HINT}"]
    if reason == MUST_ADVERTISE:
        wanted.append(
            "E | etcdmain: When listening on specific address(es), this etcd process must "
            "advertise accessible url(s) to each connected client."
        )
    assert shown(outcome) == wanted


def test_election_timeout_of_50_seconds_is_accepted():
    assert _good(["--election-timeout", "50000"]).election_ms == 50000


@pytest.mark.parametrize(
    ("argv", "reason"),
    [
        (["--experimental-v3demo"], "flag -experimental-v3demo is not supported"),
        (["--listen-peer-urls", "http://h:65536"], "listen tcp: address 65536: invalid port"),
        (["--initial-cluster", "a"], "error setting up initial cluster: URL scheme must be http"),
        (
            ["--initial-cluster", "a=foo"],
            "error setting up initial cluster: URL scheme must be http or https: foo",
        ),
    ],
)
def test_unusable_settings_log_a_critical_error(argv, reason):
    outcome = _bad(argv)
    assert outcome.code == 1
    assert shown(outcome)[-1].startswith(f"C | etcdmain: {reason}")


def test_tls_proxy_discovery_and_logging_flags_are_parsed():
    found = _good(
        [
            *("--cert-file", "/c", "--key-file", "/k", "--trusted-ca-file", "/t"),
            *("--peer-cert-file", "/pc", "--peer-key-file", "/pk", "--peer-client-cert-auth"),
            *("--proxy", "readonly", "--proxy-failure-wait", "1"),
            *("--proxy-refresh-interval", "2", "--proxy-dial-timeout", "3"),
            *("--proxy-write-timeout", "4", "--proxy-read-timeout", "5"),
            *("--discovery", "https://d/x", "--discovery-fallback", "exit"),
            *("--discovery-proxy", "http://p:1", "--force-new-cluster", "--check"),
            *("--log-format", "json", "--slow-request-ms", "0"),
            *("--corrupt-check-interval", "9", "--enable-pprof"),
        ]
    )
    assert found.client_tls == TlsFiles("/c", "/k", True, "/t")
    assert found.peer_tls == TlsFiles("/pc", "/pk", True, "")
    assert (found.proxy, found.proxy_failure_wait_ms) == ("readonly", 1)
    assert (found.proxy_refresh_interval_ms, found.proxy_dial_timeout_ms) == (2, 3)
    assert (found.proxy_write_timeout_ms, found.proxy_read_timeout_ms) == (4, 5)
    assert (found.discovery, found.discovery_fallback) == ("https://d/x", "exit")
    assert found.discovery_proxy == "http://p:1"
    assert found.force_new_cluster
    assert found.check
    assert found.enable_pprof
    assert (found.log_format, found.slow_request_ms) == ("json", 0)
    assert found.corrupt_check_interval_s == 9


@pytest.mark.parametrize("flag", [["--discovery", "http://d:1/x"], ["--discovery-srv", "e.com"]])
def test_initial_cluster_is_empty_with_discovery(flag):
    assert _good([*flag, "--name", "a"]).initial_cluster == {}


@pytest.mark.parametrize("prefix", ["", "peer-"])
def test_ca_file_flag_also_requires_client_certificates(prefix):
    found = _good([f"--{prefix}ca-file", "/ca"])
    assert (found.peer_tls if prefix else found.client_tls) == TlsFiles("", "", True, "/ca")
    both = [f"--{prefix}ca-file", "/a", f"--{prefix}trusted-ca-file"]
    assert _good([*both, "/a"]).name == "default"
    *_earlier, line = _bad([*both, "/b"]).lines
    assert f"Set only one of flags -{prefix}trusted-ca-file and -{prefix}ca-file." in line.text


def test_variables_apply_unless_shadowed_by_a_flag():
    found = _good(["--name", "x"], {"ETCD_NAME": "y", "ETCD_DATA_DIR": "/d", "ETCD_FOO": "1"})
    assert (found.name, found.data_dir) == ("x", "/d")
    assert shown(found) == [
        "I | flags: recognized and used environment variable ETCD_DATA_DIR=/d",
        (
            "I | flags: recognized environment variable ETCD_NAME, but unused: "
            "shadowed by corresponding flag "
        ),
        "W | flags: unrecognized environment variable ETCD_FOO",
    ]


def test_invalid_variable_value_fails_startup():
    outcome = _bad([], {"ETCD_SNAPSHOT_COUNT": "x"})
    assert (outcome.code, outcome.stderr) == (1, "")
    assert shown(outcome) == [
        "I | flags: recognized and used environment variable ETCD_SNAPSHOT_COUNT=x",
        'C | etcdmain: invalid value "x" for ETCD_SNAPSHOT_COUNT: parse error',
    ]


def test_bootstrap_flag_conflicts_with_bootstrap_variable():
    outcome = _bad(["--initial-cluster", "a=http://a:1"], {"ETCD_DISCOVERY": "http://d:1"})
    assert shown(outcome)[-1] == f"E | etcdmain: error verifying flags, {MULTIPLE}{HINT}"


@pytest.mark.parametrize("action", ["VERSION", "CHECK", "HELP"])
@pytest.mark.parametrize("text", ["true", "2.2.4"])
def test_version_check_and_help_are_not_read_from_the_environment(action, text):
    found = _good([], {f"ETCD_{action}": text})
    assert not found.check
    assert f"W | flags: unrecognized environment variable ETCD_{action}" in shown(found)


def test_settings_error_uses_the_requested_log_format():
    assert _bad(["--log-format", "json", "--election-timeout", "1"]).log_format == "json"
    assert _bad(["--nope"]).log_format == "text"


@pytest.mark.ci
def test_every_flag_has_its_variable():
    for flag in {*server_flags.new_flag_set().names()} - {"check", "version"}:
        variable = "ETCD_" + flag.upper().replace("-", "_")
        outcome = settings.parse([], {variable: "0"})
        texts = [line.text for line in outcome.lines]
        if flag.removeprefix("experimental-") in etcd3_flags.IGNORED:
            assert texts[0].endswith(f"only apply to etcd: --{flag}")
        elif flag not in (*etcd3_flags.REJECTED, "config-file"):  # see test_etcd3_flags.py
            assert f"recognized and used environment variable {variable}=0" in texts


def test_every_flag_is_in_the_help():
    words = set(re.findall(r"(?<!\S)--([\w-]*\w)\b", server_flags.help_text()))
    words |= {f"experimental-{name}" for name in etcd3_flags.IGNORED}
    assert set(server_flags.new_flag_set().names()) <= words


@pytest.mark.parametrize(
    ("argv", "listen", "advertise"),
    [
        (["--addr", "127.0.0.1:9"], "http://[::]:9", "http://127.0.0.1:9"),
        (
            ["--addr", "1.2.3.4:9", "--bind-addr", "0.0.0.0:8"],
            "http://0.0.0.0:8",
            "http://1.2.3.4:9",
        ),
        (
            ["--addr", "127.0.0.1:9", "--cert-file", "/c", "--key-file", "/k"],
            "https://[::]:9",
            "https://127.0.0.1:9",
        ),
    ],
)
def test_etcd_0_4_addr_flags_set_the_client_urls(argv, listen, advertise):
    found = _good(argv)
    assert found.listen_client_urls == (listen,)
    assert found.advertise_client_urls == (advertise,)


@pytest.mark.parametrize("proxy", [["--proxy", "on"], ["--discovery", "http://d:1/x"]])
def test_proxy_does_not_require_advertise_client_urls(proxy):
    _good([*proxy, "--listen-client-urls", "http://127.0.0.1:1"])


def test_discovery_without_proxy_fallback_requires_advertise_client_urls():
    words = ["--discovery", "http://d:1/x", "--discovery-fallback", "exit"]
    outcome = _bad([*words, "--listen-client-urls", "http://127.0.0.1:1"])
    assert MUST_ADVERTISE in outcome.lines[-2].text


def test_version_flag_prints_versions_despite_an_invalid_environment():
    outcome = _bad(["--version"], {"ETCD_SNAPSHOT_COUNT": "x"})
    assert (outcome.code, outcome.stderr, outcome.lines) == (0, "", ())
    lines = outcome.stdout.splitlines()
    assert lines[0] == "etcd Version: 2.3.8"
    assert [line.partition(":")[0] for line in lines[1:]] == [
        "kvraft Version",
        "Python Version",
        "OS/Arch",
        "TLS Library",
    ]
    assert ssl.OPENSSL_VERSION.startswith(lines[-1].removeprefix("TLS Library: ") + " ")


@pytest.mark.parametrize("word", ["-h", "--help"])
def test_help_prints_the_usage_and_exits_with_0(word):
    outcome = _bad([word])
    assert (outcome.code, outcome.stderr, outcome.lines) == (0, "", ())
    assert outcome.stdout.startswith(server_flags.USAGE + "\n")
    assert max(map(len, outcome.stdout.splitlines())) <= 100
    for name in ("--data-dir", "--host-whitelist", "--force-new-cluster", "--peer-ca-file"):
        assert re.search(rf"(^|\s){name}\b", outcome.stdout)


def test_help_examples_are_valid():
    for example in re.findall(r"^ {6}kvraft((?:.*\\\n)*.*)", server_flags.EXAMPLES, re.MULTILINE):
        found = _good(example.replace("\\\n", " ").split())
        settings.check_new_cluster(found, _no_lookup)


def test_obsolete_flags_are_ignored_with_a_warning():
    found = _good(["-v", "-vv", "-snapshot", "--cluster-active-size=9", "--data-dir", "d"])
    assert shown(found) == [
        f'W | flags: flag "-{name}" is no longer supported - ignoring.'
        for name in ("v", "vv", "snapshot", "cluster-active-size")
    ]


def test_snapshot_count_0_falls_back_to_the_default():
    found = _good(["--snapshot-count", "0", "--data-dir", "d"])
    assert found.snapshot_count == 10000
    assert shown(found) == ["I | etcdserver: set snapshot count to default 10000"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("foo", "oddly structured `pkg=level` option: foo"),
        ("raft=INFO,a=b=c", "oddly structured `pkg=level` option: a=b=c"),
        ("raft=LOUD", 'couldn\'t parse log level "LOUD"'),
    ],
)
def test_bad_log_levels_only_warn(text, reason):
    found = _good(["--log-package-levels", text, "--data-dir", "d"])
    assert found.log_package_levels == ()
    assert shown(found) == [
        f"W | etcdmain: couldn't parse log level string: {reason}, continuing with default levels"
    ]


def test_etcd_0_4_peer_addr_flag_sets_the_peer_urls():
    found = _good(["--peer-addr", "10.0.0.1:7001"])
    assert found.listen_peer_urls == ("http://[::]:7001",)
    assert found.initial_advertise_peer_urls == ("http://10.0.0.1:7001",)


def test_name_sets_the_default_cluster_and_data_directory():
    found = _good(["--name", "x"])
    assert found.initial_cluster == {"x": DEFAULT_PEER_URLS}
    assert found.data_dir == "x.etcd"
    settings.check_new_cluster(found, _no_lookup)


# --- checks before the first start ---


@pytest.mark.parametrize("check", [settings.check_new_cluster, settings.check_joining])
@pytest.mark.parametrize(
    ("cluster", "text"),
    [
        ("b=http://a:1", 'couldn\'t find local name "a" in the initial cluster configuration'),
        (
            "a=http://a:1,b=http://a:1",
            "initial cluster a=http://a:1,b=http://a:1 has duplicate url",
        ),
    ],
)
def test_initial_cluster_needs_the_local_name_and_unique_urls(check, cluster, text):
    words = ["--name=a", "--initial-advertise-peer-urls=http://a:1", "--initial-cluster", cluster]
    refused = refusal(check, _good(words))
    assert (refused.code, shown(refused)) == (1, [f"C | etcdmain: {text}"])


@pytest.mark.parametrize(
    ("word", "url"),
    [
        ("--initial-advertise-peer-urls=http://10.0.0.1:2380", "http://10.0.0.1:2380"),
        ("--peer-addr=10.0.0.1:7001", "http://10.0.0.1:7001"),
        ("--initial-cluster=s1=http://localhost:2380", "http://localhost:2380"),
    ],
)
def test_the_initial_cluster_and_the_peer_url_imply_each_other(word, url):
    found = parsed("--name=s1", word)
    assert found.initial_cluster == {"s1": found.initial_advertise_peer_urls} == {"s1": (url,)}
    settings.check_new_cluster(found, str)


def test_advertised_peer_url_is_not_the_cluster_of_a_proxy_or_of_a_joining_member():
    own = "--initial-advertise-peer-urls=http://a:1"
    assert parsed(own, "--proxy=on").initial_cluster == parsed().initial_cluster
    for word in ("--join=http://b:1", "--discovery=http://b/t", "--discovery-srv=b"):
        assert parsed(own, word).initial_cluster == {}


def test_join_without_a_scheme_uses_http():
    found = parsed("--initial-advertise-peer-urls=http://a:1", "--join=b:1, [::1]:2,https://c:3")
    assert found.join == ("http://[::1]:2", "http://b:1", "https://c:3")


def test_initial_cluster_must_include_the_advertised_peer_urls():
    found = _good(["--initial-cluster", "default=http://127.0.0.1:1"])
    assert shown(refusal(settings.check_new_cluster, found, str)) == [
        (
            "I | etcdmain: --initial-cluster must include default=http://localhost:2380 "
            "given --initial-advertise-peer-urls=http://localhost:2380"
        ),
        "I | etcdmain: forgot to set --initial-advertise-peer-urls flag?",
    ]
    settings.check_joining(found)


def test_own_urls_match_the_initial_cluster_by_resolved_address():
    found = parsed(
        "--initial-advertise-peer-urls=http://one:1", "--initial-cluster=default=http://10.0.0.1:1"
    )
    resolved = {"one": "10.0.0.1", "10.0.0.1": "10.0.0.1"}
    settings.check_new_cluster(found, resolved.__getitem__)


def test_report_prints_log_lines_before_the_error_text():
    stdout, stderr = io.StringIO(), io.StringIO()
    outcome = _bad(["-v", "--nope"])
    assert settings.report(outcome, stdout, stderr) == 2
    assert stdout.getvalue() == ""
    first, rest = stderr.getvalue().split("\n", 1)
    assert first.endswith('W | flags: flag "-v" is no longer supported - ignoring.')
    assert rest == outcome.stderr


def test_describe_lists_initial_settings_only_when_bootstrapping():
    found = _good(["--name", "x", "--wal-dir", "/w"])
    texts = [line.text for line in settings.describe(found, bootstrapping=True)]
    assert texts == [
        "name = x",
        "data dir = x.etcd",
        "member dir = x.etcd/member",
        "dedicated WAL dir = /w",
        "heartbeat = 100ms",
        "election = 1000ms",
        "snapshot count = 10000",
        "advertise client URLs = http://localhost:2379,http://localhost:4001",
        "initial advertise peer URLs = http://localhost:2380,http://localhost:7001",
        "initial cluster = x=http://localhost:2380,x=http://localhost:7001",
    ]
    assert [line.text for line in settings.describe(found, bootstrapping=False)] == texts[:-2]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("", {}),
        ("quota-backend-bytes=0 max-request-bytes=0 max-txn-ops=0", {}),
        ("quota-backend-bytes=8589934592", {"quota_bytes": 8 << 30}),
        ("max-request-bytes=9 max-txn-ops=7", {"max_request_bytes": 9, "max_txn_ops": 7}),
        ("auto-compaction-retention=2", {"keep_history_s": 7200}),
        ("auto-compaction-mode=periodic auto-compaction-retention=5m", {"keep_history_s": 300}),
        ("auto-compaction-mode=revision auto-compaction-retention=50", {"keep_revisions": 50}),
        ("experimental-watch-progress-notify-interval=5s", {"progress_notify_s": 5}),
    ],
)
def test_v3_settings_are_read_from_flags_and_variables(given, expected):
    pairs = [word.split("=") for word in ("enable-v3=true", *given.split())]
    variables = {"ETCD_" + name.upper().replace("-", "_"): value for name, value in pairs}
    for found in (_good([f"--{name}={value}" for name, value in pairs]), _good([], variables)):
        assert (found.enable_v3, found.v3) == (True, settings.V3Config(**expected))


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("--auto-compaction-retention=-1", 'hours, or a duration such as 30m, not "-1"'),
        ("--auto-compaction-mode=revision --auto-compaction-retention=1k", "number of revisions"),
    ],
)
def test_v3_settings_are_validated_only_if_v3_is_enabled(given, message):
    assert message in shown(_bad(["--enable-v3", *given.split()]))[-1]
    assert _good(given.split()).v3 == settings.V3Config()


def test_reported_version_needs_v3_and_a_known_series():
    flags = ["--enable-v3", "--reported-version=3.6"]
    assert _good(flags).v3.version.startswith("3.6.")
    assert settings.parse([*flags, "--version"], {}).stdout.startswith("etcd Version: 3.6.")
    assert _good(["--enable-v3", "--reported-version=3.5"]).v3 == settings.V3Config()
    assert "requires --enable-v3" in shown(_bad(flags[1:]))[-1]
    assert "one of 3.5, 3.6" in _bad(["--enable-v3", "--reported-version=3.7"]).stderr


def test_invalid_compaction_mode_names_the_choices():
    assert "one of periodic, revision" in _bad(["--auto-compaction-mode=daily"]).stderr


def test_member_max_behind_warns_if_an_election_may_exceed_it():
    assert _good(["--max-behind=3"]).member_max_behind_s == 0
    for seconds in (2, 3):
        found = _good([f"--member-max-behind={seconds}s"])
        assert found.member_max_behind_s == seconds
        assert any("ordinary election" in line.text for line in found.lines) == (seconds < 3)
