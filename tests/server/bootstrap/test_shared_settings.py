"""Members and `--check` notice settings that differ from those of other members."""

import asyncio
import json

import pytest

from kvraft.lib.program import memory
from kvraft.server import running_member
from kvraft.server.bootstrap import sizing
from kvraft.server.bootstrap.replica_builder import replica_settings
from kvraft.server.bootstrap.shared_settings import differences, shared_settings
from kvraft.tools.admin import check
from tests.server.bootstrap.helpers import parsed
from tests.server.inprocess import running
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


def values(words):
    settings = parsed(*words.split())
    return shared_settings(replica_settings(settings), settings.v3)


async def compare(words, report):
    async def fetch(_):
        return report

    return await differences(values(words), {1: "m1"}, fetch)


@pytest.mark.parametrize(
    ("own", "theirs", "expected"),
    [
        ("", "--enable-v3 --auto-compaction-retention=1", ""),
        ("--quota-backend-bytes=100", "--quota-backend-bytes=102", ""),
        ("", "--quota-backend-bytes=2147483648", "is 0 here, but 2147483648 on m1"),
        ("--election-timeout=2000", "", "--election-timeout is 2000 here, but 1000 on m1"),
        ("--enable-v3", "--enable-v3 --auto-compaction-retention=1", "0 here, but 3600 on m1"),
    ],
)
async def test_a_difference_names_both_values(own, theirs, expected):
    found = await compare(own, json.dumps({"settings": values(theirs)}).encode())
    assert [expected in text for text in found] == ([True] if expected else [])


@pytest.mark.parametrize(
    ("limit_gb", "words", "warns"),
    [(8, "", False), (2, "", True), (8, "--quota-backend-bytes=1000000", True)],
)
async def test_unequal_machines_cause_no_warning(monkeypatch, limit_gb, words, warns):
    """The other member has no quota in its report, whatever its release and its machine."""
    monkeypatch.setattr(memory, "machine_bytes", lambda: 8 * 10**9)
    settings, _ = sizing.fit_to_memory(parsed(*words.split()), limit_gb * 10**9)
    own = shared_settings(replica_settings(settings), settings.v3)
    assert bool(await compare("", json.dumps({"settings": own}).encode())) is warns


@pytest.mark.parametrize(
    "report",
    [b"{}", b"", b"[]", b'{"settings": {"--election-timeout": "x"}}'],
)
async def test_a_malformed_report_causes_no_warning(report):
    assert await compare("", report) == []


@pytest.mark.ci
async def test_members_and_the_check_warn_about_a_running_member(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(running_member, "FIRST_COMPARISON_S", 0)
    monkeypatch.setattr(running_member, "COMPARISON_INTERVAL_S", 0.05)
    async with running(2, tmp_path) as cluster:
        await cluster.leader()
        await cluster.settled()
        second = cluster.members[1]
        await second.stop()
        settings = parsed(f"--data-dir={second.data_dir}", "--enable-v3")
        peer_tls = check.Tls.load(settings.peer_tls, peer=True)
        findings = check.check_disk(settings, check.ProcessKind.MEMBER, 0, peer_tls=peer_tls)
        texts = [text for _, text in await asyncio.to_thread(list, findings)]
        cluster.settings = cluster.settings._replace(quota_bytes=10**9)
        await second.start()
        await until(lambda: "is 0 here, but 1000000000 on member m2" in caplog.text)
        await until(lambda: "is 1000000000 here, but 0 on member m1" in caplog.text)
    assert any("interval is 100 here, but 200 on http://127.0.0.1" in text for text in texts)
