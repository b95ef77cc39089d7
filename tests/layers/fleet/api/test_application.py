"""The API as clients meet it: over HTTP, with a registry behind it."""

import asyncio
import io
import json
import socket

import pytest
import pytest_asyncio
from aiohttp.test_utils import TestClient, TestServer
from yarl import URL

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
OURS = "/kvraft/v1/units/a.service"
FOLLOW = f"{OURS}/journal?lines=1&follow=true"
OPTIONS = [option._asdict() for option in NOTHING.options]


class Outputs:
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


class World:
    """A fleetd's API, its store and its client."""

    def __init__(self):
        self.store = FakeKeys()
        self.live = RegistryCache(self.store, KEYS)
        self.metrics = EngineMetrics()
        self.backend = Outputs()
        registry = Registry(self.store, KEYS)
        served = api.application(self.live, registry, self.backend, 100, self.metrics, MACHINE)
        self.client = TestClient(TestServer(served, handler_cancellation=True))

    async def submit(self, **more):
        """Submit `a.service`."""
        return await self.send("PUT", UNIT, json={"options": OPTIONS, **more})

    async def send(self, method, path, **arguments):
        """Status and text of an answer."""
        async with self.client.request(method, path, **arguments) as response:
            return response.status, await response.text()


@pytest_asyncio.fixture
async def world():
    world = World()
    following = asyncio.create_task(world.live.run())
    async with world.client:
        yield world
    following.cancel()
    await asyncio.wait((following,))


async def test_a_submitted_unit_is_found_at_once(world):
    assert await world.submit(desiredState="launched") == (201, "")
    found = json.loads((await world.send("GET", UNIT))[1])
    assert (found["name"], found["desiredState"]) == ("a.service", "launched")
    assert await world.send("PUT", UNIT, json={"desiredState": "loaded"}) == (204, "")
    assert json.loads((await world.send("GET", UNIT))[1])["desiredState"] == "loaded"
    assert await world.send("DELETE", UNIT) == (204, "")
    assert await world.send("GET", "/fleet/v1/units") == (200, "{}")


async def test_responses_look_like_those_of_fleetd(world):
    async with world.client.get("/fleet/v1/machines") as response:
        assert response.headers["Server"] == "fleetd/1.0.0"
        assert response.headers["Content-Type"] == "application/json"
        assert response.headers["Content-Length"] == "2"
    async with world.client.put(UNIT, json={"options": OPTIONS}) as response:
        assert response.headers["Content-Length"] == "0"
        assert "Content-Type" not in response.headers
    rejected = '{"error":{"code":404,"message":""}}'
    assert await world.send("GET", "/else") == (404, rejected)
    assert await world.send("POST", "/metrics") == (404, rejected)


async def test_metadata_is_changed_in_the_order_given(world):
    await world.store.set(KEYS.machine(MACHINE), records.encode_machine(Machine(MACHINE)))
    path = f"/{MACHINE}/metadata/role"
    changes = [
        {"op": "remove", "path": path},
        {"op": "add", "path": path, "value": {"value": "worker"}},
    ]
    assert await world.send("PATCH", "/fleet/v1/machines", json=changes) == (204, "")
    found = json.loads((await world.send("GET", "/v1-alpha/machines"))[1])
    assert found["machines"] == [{"id": MACHINE, "metadata": {"role": "worker"}}]


async def test_without_its_store_it_serves_its_own_machine_only(monkeypatch):
    monkeypatch.setattr(api, "SYNC_TIMEOUT_S", 0.01)
    world = World()  # whose `live` does not run
    async with world.client:
        async with world.client.get("/fleet/v1/machines") as response:
            assert response.status == 503
            assert "Server" not in response.headers
            message = "fleet server unable to communicate with etcd"
            assert (await response.json())["error"] == {"code": 503, "message": message}
        assert (await world.send("GET", f"{OURS}/status"))[0] == 200
        assert "fleet_store_connected 0.0" in (await world.send("GET", "/metrics"))[1]


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (Fault.REFUSED, "fleet server unable to communicate with etcd"),
        (Fault.LOST, "fleet server unable to communicate with etcd; the change may have been made"),
    ],
)
async def test_a_change_that_fails_says_whether_it_may_have_happened(
    world, fault, message, monkeypatch
):
    monkeypatch.setattr("kvraft.testing.fakekeys.CALLER_TIMEOUT_S", 0.0)
    await world.live.wait_for_index(0)
    world.store.faults = {len(world.store.calls) + 1: fault}  # after a read
    status, text = await world.submit()
    assert (status, json.loads(text)["error"]["message"]) == (503, message)


async def test_a_change_is_made_to_its_end_for_a_client_that_leaves(world):
    await world.live.wait_for_index(0)
    pending = asyncio.create_task(world.submit(desiredState="launched"))
    while KEYS.content(NOTHING.hash) not in world.store.nodes:
        await world.live.wait_for_change()
    pending.cancel()
    while "a.service" not in (units := world.live.fleet().units) or (
        units["a.service"].desired != "launched"
    ):
        await world.live.wait_for_change()


async def test_a_change_is_not_begun_for_a_client_that_has_gone(world):
    await world.submit()
    server = world.client.server
    with socket.create_connection((server.host, server.port)) as impatient:
        impatient.sendall(b"DELETE /fleet/v1/units/a.service HTTP/1.1\r\nHost: localhost\r\n\r\n")
    # Only now does the server get to run, as after a long stop. It takes clients in their order.
    await world.send("PUT", "/fleet/v1/units/b.service", json={"options": OPTIONS})
    assert "a.service" in world.live.fleet().units
    assert not [call for call in world.store.calls if call.startswith("delete")]


@pytest.mark.parametrize("page", ["tail", "status", "journal"])
async def test_a_name_that_no_unit_can_have(world, page):
    for name in ("..%2fx", "%2e%2e", "a%00.service", "x"):
        path = URL(f"/kvraft/v1/units/{name}/{page}", encoded=True)
        status, text = await world.send("GET", path)
        assert (status, "unit" in json.loads(text)["error"]["message"]) == (400, True)


async def test_a_unit_that_another_client_destroys_first(world):
    await world.submit()
    world.store.nodes.clear()  # which `live` does not hear of
    found = await world.send("DELETE", UNIT)
    assert found == (404, '{"error":{"code":404,"message":"unit does not exist"}}')


async def test_a_body_is_limited(world):
    body = io.BytesIO(b" " * (MAX_BODY_BYTES + 1))
    status, text = await world.send("PUT", UNIT, data=body)
    assert status == 413
    assert json.loads(text)["error"]["message"] == "the request body exceeds 1048576 bytes"


# --- what only ours can tell --------------------------------------------------------------------


async def test_the_whole_fleet_at_once(world):
    empty = (200, '{"leader":"","machines":[],"states":[],"units":[]}')
    assert await world.send("GET", "/kvraft/v1/fleet") == empty
    await world.submit()
    found = json.loads((await world.send("GET", "/kvraft/v1/fleet"))[1])
    assert [unit["name"] for unit in found["units"]] == ["a.service"]


async def test_status_with_the_exit_status_of_systemctl(world):
    path = f"{OURS}/status"
    async with world.client.get(path) as response:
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
async def test_a_journal(world, query, status, text):
    found = await world.send("GET", f"{OURS}/journal{query}")
    assert found[0] == status
    assert text in found[1]


async def test_a_client_that_stops_following_a_journal_makes_place_for_the_next(world, monkeypatch):
    monkeypatch.setattr(api, "MAX_FOLLOWERS", 1)
    response = await world.client.get(FOLLOW)
    assert await response.content.readline() == b"short 0\n"
    await world.backend.followed.wait()
    assert (await world.send("GET", FOLLOW))[0] == 429
    response.close()
    await world.backend.left.wait()
    response = await world.client.get(FOLLOW)
    assert response.status == 200
    response.close()


async def test_followers_do_not_hold_up_the_end(world):
    async with world.client.get(FOLLOW) as response:
        await world.backend.followed.wait()
        await world.client.server.runner.shutdown()
        assert await response.text() == "short 0\n"


async def test_the_last_lines_of_a_unit_that_failed(world):
    path = f"{OURS}/tail"
    assert (await world.send("GET", path))[0] == 404
    await world.store.set(KEYS.tail("a.service"), "out of memory\n")
    assert await world.send("GET", path) == (200, "out of memory\n")


async def test_metrics(world):
    await world.submit(desiredState="loaded")
    world.metrics.passes = 2
    world.metrics.done["schedule"] = 1
    status, text = await world.send("GET", "/metrics")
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
