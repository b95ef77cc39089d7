"""Background work reports an unexpected error, and periodic work continues after it."""

import asyncio
from types import SimpleNamespace

import pytest
import pytest_asyncio

from kvraft.lib.program import daemon
from kvraft.lib.program.background import logged_task
from kvraft.server.api.keys import StartupQueue
from kvraft.server.bootstrap import certificates, settings
from kvraft.server.runtime import clock_probe
from tests.lib.program.fakes import Manager, Server
from tests.support.loops import until

pytestmark = pytest.mark.asyncio


def fail():
    raise LookupError


@pytest_asyncio.fixture
async def errors():
    found = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: found.append(context))
    yield found
    assert {type(context["exception"]) for context in found} == {LookupError}


async def run_until_repeated(work, errors, name):
    work.start()
    await until(lambda: sum(name in context["message"] for context in errors) > 1)
    await work.stop()


async def test_failure_of_a_referenced_task_is_reported_but_cancellation_is_not(errors):
    async def work():
        fail()

    tasks = [logged_task(work(), name) for name in ("first", "second")]
    tasks[0].cancel()
    await asyncio.wait(tasks)
    assert [context["message"] for context in errors] == ["unexpected error in second"]


async def test_status_reports_continue(errors, monkeypatch):
    monkeypatch.setattr(daemon, "_WAITING_TICK_S", 0.001)
    server = Server()
    server.status = fail
    await run_until_repeated(daemon.StatusReporter(server, Manager()), errors, "status report")


@pytest.mark.parametrize("name", ["clock probe", "descriptor count"])
async def test_probes_continue(errors, monkeypatch, name):
    monkeypatch.setattr(clock_probe, "PROBE_INTERVAL_S", 0.001)
    monkeypatch.setattr(clock_probe, "DESCRIPTORS_REFRESH_S", 0.001)
    monkeypatch.setattr(clock_probe, "count_descriptors", fail)
    await run_until_repeated(clock_probe.ClockProbe(None, None, fail), errors, name)


async def test_certificate_reloads_continue(errors, monkeypatch):
    monkeypatch.setattr(certificates, "CERTIFICATE_CHECK_S", 0.001)
    watched = certificates.Certificates(settings.parse([], {}))
    watched.client = SimpleNamespace(
        files=SimpleNamespace(paths=["cert.pem"]), reload_if_changed=fail, problems=lambda _: []
    )
    await run_until_repeated(watched, errors, "certificate reload")


async def test_failure_of_a_held_request_does_not_lose_the_next(errors):
    queue = StartupQueue(SimpleNamespace(accepting=lambda: True), asyncio.get_running_loop())
    resumed = asyncio.Event()
    queue.hold(fail, None)
    queue.hold(resumed.set, None)
    await until(resumed.is_set)
