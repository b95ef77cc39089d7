"""Parsing and formatting of Go durations."""

import pytest

from kvraft.layers.confd import settings as confd
from kvraft.layers.confd import toml
from kvraft.layers.flannel import settings as flannel
from kvraft.lib.cli.flags import SECONDS, TTL
from kvraft.lib.go.durations import go_duration, parse_seconds, parse_whole, read_duration
from kvraft.server.bootstrap import settings as server
from kvraft.server.discovery import settings as discovery


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("30s", 30), ("1m3.5s", 63.5), ("2h", 7200), ("250ms", 0.25), ("3µs", 3e-6), ("0", 0)],
)
def test_go_duration_round_trips(text: str, seconds: float) -> None:
    assert read_duration(text) == pytest.approx(seconds)
    assert go_duration(seconds) in (text, "2h0m0s", "0s")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("30", 'time: missing unit in duration "30"'),
        ("", 'time: invalid duration ""'),
        ("-1s", 'time: invalid duration "-1s"'),
        ("1 s", 'time: invalid duration "1 s"'),
    ],
)
def test_invalid_duration_raises_go_error_message(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        read_duration(text)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("30", 30), ("1.5", 1.5), ("1e3", 1000), ("500ms", 0.5), ("1d12h", 129600), ("+2m", 120)],
)
def test_parse_seconds_accepts_a_duration_or_a_number(text, seconds):
    assert parse_seconds(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "soon", "-1", "-1s", "nan", "inf", "1 s", "1w", "9999999h"])
def test_an_invalid_setting_is_rejected_with_examples(text):
    with pytest.raises(ValueError, match="expected a duration such as 500ms"):
        parse_seconds(text)


def test_parse_whole_rejects_fractions_of_its_unit():
    assert parse_whole("1.1s", "ms") == 1100
    assert (parse_whole("2h", "m"), parse_whole("7", "m")) == (120, 7)
    for text in ("500ms", "1ns", "1.5"):
        with pytest.raises(ValueError, match="expected a multiple of 1s"):
            parse_whole(text)


def test_all_commands_accept_the_same_duration_syntax():
    words = ["--heartbeat-interval=0.2s", "--election-timeout=2s", "--max-behind=1m"]
    member = server.parse(words, {"ETCD_CORRUPT_CHECK_INTERVAL": "1d"})
    assert (member.heartbeat_ms, member.election_ms, member.max_behind_s) == (200, 2000, 60)
    assert member.corrupt_check_interval_s == 86400
    assert confd.parse(["-interval=2m"], {}, lambda _: toml.parse(b"")).interval == 120
    assert confd.parse([], {}, lambda _: toml.parse(b'interval = "2m"')).interval == 120
    assert flannel.parse(["-subnet-lease-renew-margin=2h"], {}).subnet_lease_renew_margin == 120
    assert discovery.parse(["--token-ttl=1d"], {}).token_ttl_s == 86400
    assert [TTL(text) for text in ("30", "2m", "1d", "0x1d", "-1")] == [30, 120, 86400, 29, -1]
    assert [SECONDS(text) for text in ("3.0", "500ms")] == [3, 0.5]
