"""The defaults that follow from a memory limit, and the manual's account of them."""

import logging
import re
from pathlib import Path

import pytest

from kvraft.core.replica.quota import keys_limit_bytes
from kvraft.server.bootstrap import sizing
from kvraft.server.bootstrap.replica_builder import replica_settings
from kvraft.server.bootstrap.settings import MemoryLimits
from tests.server.bootstrap.helpers import parsed

MB, MIB, GIB = 10**6, 1 << 20, 1 << 30
MANUAL = Path(__file__).parents[3] / "docs/operations/sizing.md"


def fitted(limit_bytes, *flags):
    return sizing.fit_to_memory(parsed(*flags), limit_bytes)[0]


@pytest.mark.parametrize("flags", [(), ("--enable-v3",)])
def test_settings_are_unchanged_without_a_limit(flags):
    assert sizing.fit_to_memory(parsed(*flags), None) == (parsed(*flags), [])


@pytest.mark.parametrize("flags", [(), ("--enable-v3",)])
@pytest.mark.parametrize("limit_bytes", [768 * MIB, GIB, 3 * GIB, 64 * GIB])
def test_all_default_limits_together_fit_the_memory_limit(flags, limit_bytes):
    settings = fitted(limit_bytes, *flags)
    replica, memory = replica_settings(settings), settings.memory
    buffer_bytes = memory.request_bytes + memory.response_bytes + replica.max_pending_bytes
    total_bytes = settings.total_quota_bytes + replica.max_retained_bytes + buffer_bytes
    assert limit_bytes // 2 < sizing.BASE_BYTES + total_bytes <= limit_bytes


def test_large_limit_raises_no_default():
    settings = fitted(64 * GIB, "--enable-v3")
    assert (settings.v3.quota_bytes, settings.memory) == (2 * GIB, MemoryLimits())


def test_small_limit_leaves_room_for_keys_and_the_largest_request():
    settings = fitted(128 * MB, "--enable-v3")
    assert (settings.quota_bytes, settings.v3.quota_bytes) == (8 * MB, 8 * MB)
    assert settings.memory.request_bytes > 10 * MIB


@pytest.mark.parametrize(("limit_bytes", "keys"), [(256 * MB, 100_000), (1000 * MB, 1_000_000)])
def test_v2_members_sized_for_earlier_releases_still_accept_writes(limit_bytes, keys):
    assert keys_limit_bytes(fitted(limit_bytes).quota_bytes) > keys * 370


@pytest.mark.parametrize(("quota", "warns"), [(145 * MB, False), (146 * MB, True), (-1, True)])
def test_quota_flag_is_kept_with_a_warning_if_it_does_not_fit(quota, warns):
    given = parsed("--enable-v3", f"--quota-backend-bytes={quota}")
    settings, lines = sizing.fit_to_memory(given, GIB)
    assert (settings.quota_bytes, settings.v3) == (given.quota_bytes, given.v3)
    assert [line.level for line in lines] == [logging.WARNING] * warns


def test_memory_formula_and_default_quotas_match_the_manual():
    text = MANUAL.read_text()
    assert f"memory = {sizing.BASE_BYTES // MB} MB + {sizing.DATA_FACTOR} \u00d7 data" in text
    rows = re.findall(r"\| (\d+) ([MG])iB \| (\d+) MB \| (\d+) MB \|", text)
    assert rows
    for number, unit, with_v3, without_v3 in rows:
        limit_bytes = int(number) * (GIB if unit == "G" else MIB)
        assert fitted(limit_bytes, "--enable-v3").v3.quota_bytes // MB == int(with_v3)
        assert fitted(limit_bytes).quota_bytes // MB == int(without_v3)
