"""Backups of a cluster whose wall clocks have stepped: no restored TTL ends early, or grows."""

import time
from urllib.parse import parse_qs

import pytest

from kvraft.core.replica.clock_offsets import median_offset_ns
from kvraft.core.store.request import Op
from tests.support.admin import THREE, URLS, store_of
from tests.support.scripted import Stub, http_response
from tests.tools.admin.recorded import RecordedCluster

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("quick_hashes")]

SECOND = 10**9
HOUR = 3600 * SECOND


@pytest.fixture
def back_up(run, tmp_path):
    def back_up_after(step_ns):
        """Return a backup with a fresh key of 600 s, and the wall clock's time before the step."""
        cluster, file = RecordedCluster(tmp_path / "data"), tmp_path / "backup"
        cluster.tick(2)
        cluster.clock.jump(step_ns)
        cluster.tick(2)
        cluster.v2(Op.SET, b"/lock", ttl_seconds=600)
        cluster.v2(Op.SET, b"/last")
        cluster.close()
        assert run("backup", "--data-dir", cluster.path, "--out", file).code == 0
        return file, cluster.clock.wall_ns() - step_ns

    return back_up_after


@pytest.mark.parametrize("step_ns", [0, 2 * HOUR, -2 * HOUR])
def test_restore_passes_the_offset_on(run, tmp_path, back_up, step_ns):
    file, _ = back_up(step_ns)
    member = ("--name", "a", "--initial-cluster", THREE, "--initial-advertise-peer-urls", URLS["a"])
    assert run("restore", file, "--data-dir", tmp_path / "a", *member).code == 0
    store = store_of(tmp_path / "a")
    assert median_offset_ns(store.records()) == step_ns
    assert any(name.endswith(b"/clockOffset") for name in store.records()) == bool(step_ns)


@pytest.mark.parametrize(
    ("step_ns", "later_ns", "ttl_s"),
    [
        pytest.param(0, 100 * SECOND, 500, id="right clocks"),
        pytest.param(2 * HOUR, 2 * HOUR + 100 * SECOND, 500, id="after a suspend"),
        pytest.param(2 * HOUR, 100 * SECOND, 600, id="ahead during the backup"),
        pytest.param(-2 * HOUR, 100 * SECOND, 500, id="behind during the backup"),
        pytest.param(-2 * HOUR, -2 * HOUR, 600, id="after a correction"),
    ],
)
def test_restore_keys_neither_shortens_nor_extends_a_ttl(
    run, back_up, monkeypatch, step_ns, later_ns, ttl_s
):
    file, wall_ns = back_up(step_ns)
    monkeypatch.setattr(time, "time_ns", lambda: wall_ns + later_ns)
    monkeypatch.setattr(time, "time", lambda: (wall_ns + later_ns) / 1e9)
    with Stub(lambda _: http_response(201, b'{"node":{}}')) as stub:
        assert run("restore-keys", file, "/lock", "-C", stub.url).code == 0
        (seen,) = stub.seen
    assert int(parse_qs(seen.body.decode())["ttl"][0]) == pytest.approx(ttl_s, abs=1)
