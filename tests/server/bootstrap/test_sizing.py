"""The defaults that follow from a memory limit, and the manual's account of them."""

import logging
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvraft.core.mvcc.watch import MAX_WATCHERS
from kvraft.core.replica import quota
from kvraft.core.replica.quota import keys_limit_bytes
from kvraft.server.bootstrap import sizing
from kvraft.server.bootstrap.replica_builder import raft_settings, replica_settings
from kvraft.server.bootstrap.settings import MemoryLimits
from kvraft.server.v3.watch import WATCHERS_PER_CALL
from tests.server.bootstrap.helpers import parsed

MB, MIB, GIB = 10**6, 1 << 20, 1 << 30
LIMITS = [int(64 * MIB * 1.25**step) for step in range(32)]  # up to 63 GiB
MANUAL = Path(__file__).parents[3] / "docs/operations/sizing.md"


def fitted(limit_bytes, *flags):
    return sizing.fit_to_memory(parsed(*flags), limit_bytes)[0]


def quotas(settings, v2_bytes=0, v3_bytes=0):
    """Return the quotas of v2 and v3 at a member that stores this much."""
    store = SimpleNamespace(keys_bytes=v2_bytes, v3=SimpleNamespace(size_bytes=v3_bytes))
    shared = (store, settings.quota_bytes, settings.min_quota_bytes)
    return quota.v2_bytes(*shared), quota.v3_bytes(*shared, settings.v3.quota_bytes)


@pytest.mark.parametrize(
    ("machine_mb", "name"), [(1000, "machine's memory"), (2000, "memory limit")]
)
def test_log_names_the_source_of_the_quota(monkeypatch, machine_mb, name):
    monkeypatch.setattr(sizing.memory, "machine_bytes", lambda: machine_mb * MB)
    (line,) = sizing.fit_to_memory(parsed(), 1000 * MB)[1]
    assert line.text == f"the {name} of 1000 MB allows a quota of 450 MB"


@pytest.mark.parametrize("flags", [(), ("--enable-v3",)])
@pytest.mark.parametrize("limit_bytes", [512 * MIB, GIB, 3 * GIB, 64 * GIB])
def test_all_default_limits_together_fit_the_memory_limit(flags, limit_bytes):
    settings = fitted(limit_bytes, *flags)
    replica, memory = replica_settings(settings), settings.memory
    buffer_bytes = memory.request_bytes + memory.response_bytes + replica.max_pending_bytes
    total_bytes = settings.quota_bytes + replica.max_retained_bytes + buffer_bytes
    assert limit_bytes // 2 < sizing.BASE_BYTES + total_bytes <= limit_bytes


def test_large_limit_raises_no_default():
    settings = fitted(64 * GIB, "--enable-v3")
    assert quotas(settings)[1] == 2 * GIB
    assert settings.memory._replace(retained_bytes=0, total_bytes=0) == MemoryLimits()


def test_small_limit_leaves_room_for_keys_and_the_largest_request():
    settings = fitted(128 * MB, "--enable-v3")
    assert quotas(settings) == (16 * MB, 16 * MB)
    raft = raft_settings(1, 10, replica_settings(settings).memory_log_bytes)
    assert min(settings.memory.request_bytes, raft.max_uncommitted_bytes) > 10 * MIB
    assert raft.max_inflight_bytes == 4 * MIB


@pytest.mark.parametrize(("limit_bytes", "keys"), [(256 * MB, 100_000), (1000 * MB, 1_000_000)])
def test_v2_members_sized_for_earlier_releases_still_accept_writes(limit_bytes, keys):
    assert keys_limit_bytes(quotas(fitted(limit_bytes))[0]) > keys * 370


@pytest.mark.ci
def test_quotas_admit_what_the_rule_of_0_4_0_did():
    """It asked for twice the data of both APIs, and 300 MB."""
    for limit_bytes in LIMITS:
        settings, data_bytes = fitted(limit_bytes, "--enable-v3"), (limit_bytes - 300 * MB) // 2
        for share in range(5 if data_bytes > 0 else 0):
            v3_bytes = min(2 * GIB, data_bytes * share // 4)
            v2_quota, v3_quota = quotas(settings, data_bytes - v3_bytes, v3_bytes)
            assert keys_limit_bytes(v2_quota) >= data_bytes - v3_bytes
            assert v3_quota >= v3_bytes


@pytest.mark.ci
def test_quotas_admit_what_the_table_of_0_5_0_did():
    for limit_bytes in LIMITS:
        data_bytes = max((limit_bytes - 200 * MB) // 3, limit_bytes // 8)
        v3_bytes = min(2 * GIB, data_bytes // 2)
        v2_quota, v3_quota = quotas(fitted(limit_bytes, "--enable-v3"), limit_bytes, 2 * GIB)
        assert v2_quota >= data_bytes - v3_bytes - 1  # it gave v2 the odd byte
        assert v3_quota >= v3_bytes
        alone, _ = quotas(fitted(limit_bytes), 0, 2 * GIB)
        assert alone >= max(data_bytes, (limit_bytes - 100 * MB) // 2)


def test_each_api_gets_what_the_other_leaves_and_at_least_a_third():
    settings = fitted(700 * MB, "--enable-v3")
    assert quotas(settings) == (300 * MB, 300 * MB)
    assert quotas(settings, 50 * MB, 120 * MB) == (180 * MB, 250 * MB)
    assert quotas(settings, 290 * MB, 290 * MB) == (100 * MB, 100 * MB)


@pytest.mark.parametrize(("given", "warns"), [(243 * MB, False), (244 * MB, True), (-1, True)])
def test_quota_flag_is_kept_with_a_warning_if_it_does_not_fit(given, warns):
    flags = parsed("--enable-v3", f"--quota-backend-bytes={given}")
    settings, lines = sizing.fit_to_memory(flags, GIB)
    assert quotas(settings, GIB, GIB) == (flags.quota_bytes, flags.v3.quota_bytes)
    assert [line.level for line in lines] == [logging.WARNING] * warns


def test_memory_formula_and_default_quotas_match_the_manual():
    text = MANUAL.read_text()
    assert f"memory = {sizing.BASE_BYTES // MB} MB + {sizing.DATA_FACTOR} \u00d7 data" in text
    rows = re.findall(r"\| (\d+) ([MG])iB \| (\d+) MB \| (\d+) MB \|", text)
    assert rows
    for number, unit, shared, least in rows:
        settings = fitted(int(number) * (GIB if unit == "G" else MIB), "--enable-v3")
        assert settings.quota_bytes // MB == int(shared)
        assert settings.min_quota_bytes // MB == int(least)


def test_limits_on_clients_match_the_manual():
    rows = re.findall(r"\| (\d+) ([MG])iB((?: \| [\d,]+){4}) \|", MANUAL.read_text())
    assert rows
    for number, unit, cells in rows:
        limit_bytes, plain = int(number) * (GIB if unit == "G" else MIB), parsed()
        secure = plain._replace(listen_client_urls=("https://127.0.0.1:2379",))
        limits, tls = (
            sizing.fit_to_memory(each, limit_bytes)[0].memory for each in (plain, secure)
        )
        watchers = min(MAX_WATCHERS, WATCHERS_PER_CALL * limits.calls)
        expected = limits.connections, tls.connections, limits.calls, watchers
        assert cells == "".join(f" | {count:,}" for count in expected)
