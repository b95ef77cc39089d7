"""Settings of fleetd: the config file, environment variables, flags and validation."""

import pytest

from kvraft.layers.fleet.settings import DEFAULT_CONFIG_FILE, Exit, FleetSettings, parse


def read(text="", argv=(), environ=None):
    def load(path):
        if isinstance(text, OSError):
            raise text
        return text if isinstance(text, bytes) else text.encode()

    return parse(argv, environ or {}, load)


def options(*args, **more):
    found = read(*args, **more)
    assert isinstance(found, FleetSettings), found
    return found


def rejection(*args, **more):
    found = read(*args, **more)
    assert isinstance(found, Exit)
    assert found.code == 1
    return found.text


def notes(found):
    return [line.text for line in found.log_messages]


def test_defaults_are_those_of_fleet():
    found = options(FileNotFoundError())
    assert found.access.endpoints == ("http://127.0.0.1:2379", "http://127.0.0.1:4001")
    assert found.etcd_key_prefix == "/_coreos.com/fleet/"
    assert found.units_directory == "/run/fleet/units/"
    assert (found.ttl, found.engine_reconcile_interval, found.token_limit) == (30, 2.0, 100)
    assert (found.access.attempt_timeout_s, found.metadata, found.unit_backend) == (1.0, {}, "auto")
    assert notes(found) == []


FILE = """\
# where the store is
etcd_servers=["http://10.0.0.1:2379", "https://10.0.0.2:2379"]
metadata="a=b , c = d,e,f=g=h"
public_ip=10.9.8.7
agent_ttl="1m"

verbosity=1"""


@pytest.mark.parametrize(
    "saved",
    [
        FILE.encode(),
        FILE.encode() + b"\n\n",
        b"\xef\xbb\xbf" + FILE.replace("\n", "\r\n").encode(),
        FILE.replace("\n", "  \t\n").replace("=", " = ", 1).encode(),
        FILE.replace('"', "'").encode(),
    ],
    ids=["clean", "blank lines", "Windows", "trailing blanks", "single quotes"],
)
def test_config_file_tolerates_bom_line_endings_whitespace_and_quotes(saved):
    found = options(saved)
    assert found.access.endpoints == ("http://10.0.0.1:2379", "https://10.0.0.2:2379")
    assert found.metadata == {"a": "b", "c": "d", "f": "g=h"}
    assert (found.public_ip, found.ttl, found.verbosity) == ("10.9.8.7", 60, 1)
    assert notes(found) == ['metadata: "e" is ignored; write NAME=VALUE']


def test_settings_that_fleet_ignores_are_ignored_and_logged():
    text = "bogus_option=1\nengine_reconcile_interval=abc\nenable_grpc=true\n[more]\nmetadata=x=y\n"
    found = options(text)
    assert (found.engine_reconcile_interval, found.metadata) == (2.0, {})
    interval = f"{DEFAULT_CONFIG_FILE}:2: engine_reconcile_interval"
    assert notes(found) == [
        f"{DEFAULT_CONFIG_FILE}:1: bogus_option is not a known setting and is ignored",
        (
            f'{interval}: invalid value "abc": expected a duration such as 500ms, 30s, 1h30m or '
            "1d; it is ignored"
        ),
        'flag "-enable-grpc" is no longer supported - ignoring.',
        "metadata is ignored: it is inside the section [more]",
    ]


def test_flag_overrides_environment_and_environment_overrides_file():
    text = "agent_ttl=10s\nlog_tail=1\nmove_after=1m\n"
    environ = {"FLEET_AGENT_TTL": "20s", "FLEET_LOG_TAIL": "2", "FLEET_ETCD_PASSWORD": "hush"}
    found = options(text, ["--log-tail", "3"], environ)
    assert (found.ttl, found.log_tail, found.move_after) == (20, 3, 60.0)
    assert found.access.password == "hush"
    assert "hush" not in " ".join(notes(found))
    listed = options("present_units=db.service, *.timer\n")
    assert listed.present_units == ("db.service", "*.timer")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("agent_ttl=30", '/etc/fleet/fleet.conf:1: agent_ttl: invalid value "30": time: missing '),
        ("agent_ttl=1s", "agent_ttl is 1s; the allowed range is 2s to 86400s"),
        ("\nmetadata", "iniparser: syntax error at ':2'"),
        ('etcd_servers=["ftp://a:1"]', 'Failed creating Server: etcd_servers: "ftp://a:1" does'),
        ("etcd_servers=[]", "Failed creating Server: etcd_servers is empty"),
        ("unit_backend=docker", 'unit_backend: invalid value "docker"'),
        ("max_lost=101", "max_lost must be a percentage up to 100, not 101"),
        (FILE.encode("utf-16"), "invalid UTF-8 at byte 0; save the file as UTF-8"),
    ],
)
def test_invalid_config_is_rejected_with_reason(text, reason):
    assert reason in rejection(text)


def test_server_without_a_scheme_uses_http():
    client = options('etcd_servers=["127.0.0.1:2379"]').access.client()
    assert list(client.endpoints) == ["http://127.0.0.1:2379"]


def test_missing_explicit_or_unreadable_config_file_is_an_error():
    path = ["--config", "/nosuch"]
    missing = "Unable to use config file /nosuch: stat /nosuch: no such file or directory\n"
    assert rejection(FileNotFoundError(), path) == missing
    directory = "Provided config /nosuch is a directory, not a file\n"
    assert rejection(IsADirectoryError(), path) == directory
    denied = rejection(PermissionError(13, "Permission denied"))
    assert denied == f"Unable to use config file {DEFAULT_CONFIG_FILE}: Permission denied\n"


def test_arguments_other_than_help_and_version_are_rejected():
    assert rejection("", ["list-units"]).startswith("fleetd takes no arguments. Did you mean")
    for word in ("version", "--version", "--help"):
        found = read("", [word])
        assert isinstance(found, Exit)
        assert (found.code, found.on_stdout) == (0, True)


@pytest.mark.parametrize(
    ("line", "metadata", "warning"),
    [
        ('metadata="a=b"  # comment', {"a": "b"}, ""),
        ('metadata="a=b #1"', {"a": "b #1"}, ""),
        ("metadata=a=b  # comment", {"a": "b  # comment"}, "a comment is read as part of metadata"),
        ("metadata=role=web, role = db", {"role": "db"}, '"role=web" is ignored'),
        ("metadata=role=web,role=web", {"role": "web"}, ""),
        ("metadata=a=b,ssd", {"a": "b"}, '"ssd" is ignored'),
    ],
)
def test_comments_and_malformed_metadata_are_honored_or_named(line, metadata, warning):
    found = options(line)
    assert found.metadata == metadata
    assert [warning in note for note in notes(found)] == [True] * bool(warning)
