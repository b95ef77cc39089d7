"""The fleet API over HTTP, backed by a registry."""

import asyncio
import io
import json
import socket
from unittest.mock import Mock

import pytest
import pytest_asyncio
from aiohttp.test_utils import TestClient, TestServer
from yarl import URL

from kvraft.client.operations import KeyOperations
from kvraft.layers.fleet import records
from kvraft.layers.fleet.api import application as api
from kvraft.layers.fleet.api.application import MAX_BODY_BYTES
from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.engine import EngineMetrics
from kvraft.layers.fleet.model import Machine
from kvraft.layers.fleet.registry import Registry
from kvraft.layers.fleet.registry_cache import RegistryCache
from kvraft.testing.fakekeys import FakeKeys, Fault
from tests.layers.fleet.fleets import KEYS, NOTHING

pytestmark = pytest.mark.asyncio

MACHINE = "m1"
UNIT = "/fleet/v1/units/a.service"
KVRAFT_UNIT = "/kvraft/v1/units/a.service"
FOLLOW = f"{KVRAFT_UNIT}/journal?lines=1&follow=true"
OPTIONS = [option._asdict() for option in NOTHING.options]


class OneUnitBackend:
    """A backend that has one unit, `a.service`."""

    def __init__(self):
        self.followed = asyncio.Event()
        self.left = asyncio.Event()

    async def status(self, name):
        return f"● {name}\n", 3

    async def journal(self, name, lines, *, follow=False, output="short"):
        if output == "odd":
            raise BackendError("there is no output odd")
        for number in range(lines):
            yield f"{output} {number}"
        if follow:
            self.followed.set()
            try:
                await asyncio.Event().wait()
            finally:
                self.left.set()


class ApiFixture:
    """A fleetd's API, its store and its client."""

    def __init__(self):
        self.store = FakeKeys()
        self.live = RegistryCache(self.store, KEYS)
        self.metrics = EngineMetrics()
        self.backend = OneUnitBackend()
        registry = Registry(self.store, KEYS)
        served = api.application(self.live, registry, self.backend, 100, self.metrics, MACHINE)
        self.client = TestClient(TestServer(served, handler_cancellation=True))

    async def submit(self, **more):
        """Submit `a.service`."""
        return await self.send("PUT", UNIT, json={"options": OPTIONS, **more})

    async def send(self, method, path, **arguments):
        """Send a request; return the status and body of the response."""
        async with self.client.request(method, path, **arguments) as response:
            return response.status, await response.text()


@pytest_asyncio.fixture
async def fleetd():
    fleetd = ApiFixture()
    cache_task = asyncio.create_task(fleetd.live.run())
    async with fleetd.client:
        yield fleetd
    cache_task.cancel()
    await asyncio.wait((cache_task,))


async def test_submitted_unit_is_immediately_readable(fleetd):
    assert await fleetd.submit(desiredState="launched") == (201, "")
    found = json.loads((await fleetd.send("GET", UNIT))[1])
    assert (found["name"], found["desiredState"]) == ("a.service", "launched")
    assert await fleetd.send("PUT", UNIT, json={"desiredState": "loaded"}) == (204, "")
    assert json.loads((await fleetd.send("GET", UNIT))[1])["desiredState"] == "loaded"
    assert await fleetd.send("DELETE", UNIT) == (204, "")
    assert await fleetd.send("GET", "/fleet/v1/units") == (200, "{}")


async def test_view_is_read_again_if_the_store_is_back_before_the_watch(fleetd, monkeypatch):
    for state in ("loaded", "launched"):
        await fleetd.submit(desiredState=state)
    # The old watch is backing off, and all new requests reach an empty store.
    watch = fleetd.live._watch
    watch.problem = "connection refused"

    async def close():
        fleetd.store.next_event = Mock(side_effect=StopAsyncIteration)
        # This write wakes the watch.
        await FakeKeys.set(fleetd.store, "/other", "")

    watch.aclose = close
    empty = FakeKeys()
    for name in vars(KeyOperations):
        if not name.startswith("_"):
            monkeypatch.setattr(fleetd.store, name, getattr(empty, name))
    assert await fleetd.send("GET", "/fleet/v1/units") == (200, "{}")
    assert await fleetd.submit(desiredState="loaded") == (201, "")
    assert json.loads((await fleetd.send("GET", UNIT))[1])["desiredState"] == "loaded"


async def test_responses_look_like_those_of_fleetd(fleetd):
    async with fleetd.client.get("/fleet/v1/machines") as response:
        assert response.headers["Server"] == "fleetd/1.0.0"
        assert response.headers["Content-Type"] == "application/json"
        assert response.headers["Content-Length"] == "2"
    async with fleetd.client.put(UNIT, json={"options": OPTIONS}) as response:
        assert response.headers["Content-Length"] == "0"
        assert "Content-Type" not in response.headers
    rejected = '{"error":{"code":404,"message":""}}'
    assert await fleetd.send("GET", "/else") == (404, rejected)
    assert await fleetd.send("POST", "/metrics") == (404, rejected)


async def test_metadata_is_changed_in_the_order_given(fleetd):
    await fleetd.store.set(KEYS.machine(MACHINE), records.encode_machine(Machine(MACHINE)))
    path = f"/{MACHINE}/metadata/role"
    changes = [
        {"op": "remove", "path": path},
        {"op": "add", "path": path, "value": {"value": "worker"}},
    ]
    assert await fleetd.send("PATCH", "/fleet/v1/machines", json=changes) == (204, "")
    found = json.loads((await fleetd.send("GET", "/v1-alpha/machines"))[1])
    assert found["machines"] == [{"id": MACHINE, "metadata": {"role": "worker"}}]


async def test_only_local_endpoints_are_served_without_store(monkeypatch):
    monkeypatch.setattr(api, "SYNC_TIMEOUT_S", 0.01)
    fleetd = ApiFixture()  # whose `live` does not run
    async with fleetd.client:
        async with fleetd.client.get("/fleet/v1/machines") as response:
            assert response.status == 503
            assert "Server" not in response.headers
            message = "fleet server unable to communicate with etcd"
            assert (await response.json())["error"] == {"code": 503, "message": message}
        assert (await fleetd.send("GET", f"{KVRAFT_UNIT}/status"))[0] == 200
        assert "fleet_store_connected 0.0" in (await fleetd.send("GET", "/metrics"))[1]


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (Fault.REFUSED, "fleet server unable to communicate with etcd"),
        (Fault.LOST, "fleet server unable to communicate with etcd; the change may have been made"),
    ],
)
async def test_failed_write_reports_whether_it_may_have_been_applied(
    fleetd, fault, message, monkeypatch
):
    monkeypatch.setattr("kvraft.testing.fakekeys.CALLER_TIMEOUT_S", 0.0)
    await fleetd.live.wait_for_index(0)
    fleetd.store.faults = {len(fleetd.store.calls) + 1: fault}  # after a read
    status, text = await fleetd.submit()
    assert (status, json.loads(text)["error"]["message"]) == (503, message)


async def test_write_completes_after_client_disconnects(fleetd):
    await fleetd.live.wait_for_index(0)
    pending = asyncio.create_task(fleetd.submit(desiredState="launched"))
    while KEYS.content(NOTHING.hash) not in fleetd.store.nodes:
        await fleetd.live.wait_for_change()
    pending.cancel()
    while "a.service" not in (units := fleetd.live.fleet().units) or (
        units["a.service"].desired != "launched"
    ):
        await fleetd.live.wait_for_change()


async def test_write_is_not_started_for_disconnected_client(fleetd):
    await fleetd.submit()
    server = fleetd.client.server
    with socket.create_connection((server.host, server.port)) as connection:
        connection.sendall(b"DELETE /fleet/v1/units/a.service HTTP/1.1\r\nHost: localhost\r\n\r\n")
    # The server runs only now, as after a long stall. It accepts connections in order.
    await fleetd.send("PUT", "/fleet/v1/units/b.service", json={"options": OPTIONS})
    assert "a.service" in fleetd.live.fleet().units
    assert not [call for call in fleetd.store.calls if call.startswith("delete")]


@pytest.mark.parametrize("page", ["tail", "status", "journal"])
async def test_invalid_unit_name_returns_400(fleetd, page):
    for name in ("..%2fx", "%2e%2e", "a%00.service", "x"):
        path = URL(f"/kvraft/v1/units/{name}/{page}", encoded=True)
        status, text = await fleetd.send("GET", path)
        assert (status, "unit" in json.loads(text)["error"]["message"]) == (400, True)


async def test_deleting_concurrently_destroyed_unit_returns_404(fleetd):
    await fleetd.submit()
    fleetd.store.nodes.clear()  # without an event, so the cache is stale
    found = await fleetd.send("DELETE", UNIT)
    assert found == (404, '{"error":{"code":404,"message":"unit does not exist"}}')


async def test_oversized_body_returns_413(fleetd):
    body = io.BytesIO(b" " * (MAX_BODY_BYTES + 1))
    status, text = await fleetd.send("PUT", UNIT, data=body)
    assert status == 413
    assert json.loads(text)["error"]["message"] == "the request body exceeds 1048576 bytes"


# --- Endpoints specific to kvraft -----------------------------------------------------------------


async def test_fleet_endpoint_returns_whole_fleet(fleetd):
    empty = (200, '{"leader":"","machines":[],"states":[],"units":[]}')
    assert await fleetd.send("GET", "/kvraft/v1/fleet") == empty
    await fleetd.submit()
    found = json.loads((await fleetd.send("GET", "/kvraft/v1/fleet"))[1])
    assert [unit["name"] for unit in found["units"]] == ["a.service"]


async def test_status_includes_systemctl_exit_status(fleetd):
    path = f"{KVRAFT_UNIT}/status"
    async with fleetd.client.get(path) as response:
        assert await response.text() == "● a.service\n"
        assert response.headers[api.EXIT_STATUS_HEADER] == "3"
        assert response.headers[api.MACHINE_ID_HEADER] == MACHINE


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        ("?lines=2", 200, "short 0\nshort 1\n"),
        ("?lines=1&output=cat&follow=false", 200, "cat 0\n"),
        ("?lines=0", 200, ""),
        ("?lines=-1", 400, "lines must be a number up to 10000"),
        ("?lines=10001", 400, "lines must be a number up to 10000"),
        ("?output=odd", 500, "there is no output odd"),
        ("?output=odd&follow=true", 200, "there is no output odd\n"),
    ],
)
async def test_journal_applies_and_validates_query_parameters(fleetd, query, status, text):
    found = await fleetd.send("GET", f"{KVRAFT_UNIT}/journal{query}")
    assert found[0] == status
    assert text in found[1]


async def test_disconnected_journal_follower_frees_its_slot(fleetd, monkeypatch):
    monkeypatch.setattr(api, "MAX_FOLLOWERS", 1)
    response = await fleetd.client.get(FOLLOW)
    assert await response.content.readline() == b"short 0\n"
    await fleetd.backend.followed.wait()
    assert (await fleetd.send("GET", FOLLOW))[0] == 429
    response.close()
    await fleetd.backend.left.wait()
    response = await fleetd.client.get(FOLLOW)
    assert response.status == 200
    response.close()


async def test_journal_followers_do_not_block_shutdown(fleetd):
    async with fleetd.client.get(FOLLOW) as response:
        await fleetd.backend.followed.wait()
        await fleetd.client.server.runner.shutdown()
        assert await response.text() == "short 0\n"


async def test_tail_returns_stored_log_lines(fleetd):
    path = f"{KVRAFT_UNIT}/tail"
    assert (await fleetd.send("GET", path))[0] == 404
    await fleetd.store.set(KEYS.tail("a.service"), "out of memory\n")
    assert await fleetd.send("GET", path) == (200, "out of memory\n")


async def test_metrics_report_engine_and_fleet_state(fleetd):
    await fleetd.submit(desiredState="loaded")
    fleetd.metrics.passes = 2
    fleetd.metrics.done["schedule"] = 1
    status, text = await fleetd.send("GET", "/metrics")
    assert status == 200
    for line in (
        "fleet_engine_leader_start_time 0.0",
        "fleet_engine_reconcile_count_total 2.0",
        'fleet_engine_task_count_total{type="schedule"} 1.0',
        "fleet_machines 0.0",
        'fleet_units{desired="loaded"} 1.0',
        "fleet_store_connected 1.0",
    ):
        assert line in text.splitlines()
