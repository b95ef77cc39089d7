"""Expensive work is deferred in order, and never starves small work."""

import pytest

from kvraft.core.store.limits import WATCH_QUEUE
from kvraft.core.store.request import Op, Request
from kvraft.server.http.scheduling import JOB_COST_US, TURN_US
from tests.support.raw_http import get, parse_responses

KEY = b"/v2/keys/large"


def test_budget_resets_in_the_next_iteration(wire):
    loop, budget = wire.loop, wire.port.budget
    budget.spend(TURN_US)
    assert not budget.full
    budget.spend(1)
    assert budget.full
    assert loop.run() == 1
    assert not budget.full
    assert loop.run() == 0, "an idle loop stays idle"


def test_deferred_jobs_run_in_order_within_the_budget(wire):
    loop, budget = wire.loop, wire.port.budget
    done = []

    def job(number):
        done.append(number)
        budget.spend(TURN_US // 2 + 1)

    for number in range(6):
        budget.later(lambda number=number: job(number))
    for count in range(1, 7):
        assert loop.run(1) == 1
        assert len(done) == count
        assert not budget.full, "half of the budget is left for new requests"
    assert done == list(range(6))


def test_a_job_that_fails_does_not_hold_up_the_others(wire):
    loop, budget = wire.loop, wire.port.budget
    done = []
    budget.later(lambda: done.append(1 // 0))
    budget.later(lambda: done.append(2))
    with pytest.raises(ZeroDivisionError):
        loop.run(1)
    loop.run()
    assert done == [2]


@pytest.mark.parametrize("is_bulk", [False, True])
def test_a_job_that_requeues_itself_runs_once_per_iteration(wire, is_bulk):
    budget, runs = wire.port.budget, []

    def job():
        runs.append(None)
        if len(runs) < 10:
            budget.later(job, is_bulk=is_bulk)

    budget.later(job)
    for count in range(1, 11):
        wire.loop.run(1)
        assert len(runs) == count


def test_jobs_that_spend_nothing_are_spread_over_iterations(wire):
    count, runs = TURN_US // JOB_COST_US, []
    for _ in range(count):
        wire.port.budget.later(lambda: runs.append(None))
    wire.loop.run(1)
    assert 0 < len(runs) < count
    wire.loop.run()
    assert len(runs) == count


def test_bulk_jobs_and_other_jobs_alternate(wire):
    budget, order = wire.port.budget, []

    def job(is_bulk):
        order.append(is_bulk)
        budget.spend(TURN_US)

    for is_bulk in [True] * 3 + [False] * 3:
        budget.later(lambda is_bulk=is_bulk: job(is_bulk), is_bulk=is_bulk)
    wire.loop.run()
    assert order == [False, True] * 3


def test_large_responses_are_spread_over_iterations(wire):
    wire.service.store.apply(Request(Op.SET, b"/large", b"v" * 60_000))
    clients = [wire.client() for _ in range(20)]
    for client in clients:
        client.connection.data_received(get(KEY))
    responded = [bool(client.transport.sent) for client in clients]
    assert responded == [True] * 10 + [False] * 10, "600 KB, then the next iteration"
    assert not clients[-1].transport.reading, "deferred connections stop reading"
    wire.loop.run(1)
    assert sum(bool(client.transport.sent) for client in clients) == 15
    wire.loop.run()
    assert all(len(parse_responses(client.take())) == 1 for client in clients)
    assert all(client.transport.reading for client in clients)


def test_a_small_read_overtakes_queued_listings(wire):
    for number in range(10):
        wire.service.store.apply(Request(Op.SET, b"/large/%d" % number, b"v" * 10_000))
    *listers, small = [wire.client() for _ in range(41)]
    for client in listers:
        client.connection.data_received(get(KEY))
    assert small.request(get(KEY + b"/0")).status == 200
    assert sum(bool(client.transport.sent) for client in listers) < 10
    wire.loop.run()
    assert all(len(parse_responses(client.take())) == 1 for client in listers)


def test_a_client_may_hang_up_while_its_request_is_deferred(wire):
    wire.port.budget.spend(TURN_US + 1)
    client = wire.client()
    client.connection.data_received(get(KEY))
    client.hang_up()
    wire.loop.run()
    assert client.take() == b""


def publish(wire, value):
    wire.service.store.apply(Request(Op.SET, b"/large", value))
    for watcher in wire.service.store.take_woken():
        watcher.owner.watch_ready(watcher)


def test_a_large_event_reaches_its_watchers_over_several_iterations(wire):
    clients = [wire.client() for _ in range(30)]
    for client in clients:
        client.round_trip(get(KEY + b"?wait=true"))
    publish(wire, b"v" * 60_000)
    for count in (14, 21, 28, 30):
        assert sum(bool(client.transport.sent) for client in clients) == count
        wire.loop.run(1)


def test_a_deferred_watcher_does_not_overflow(wire, client):
    client.round_trip(get(KEY + b"?wait=true&stream=true"))
    wire.port.budget.spend(TURN_US + 1)
    for _ in range(3 * WATCH_QUEUE):
        publish(wire, b"x")
    wire.loop.run()
    assert client.take().count(b'"action"') == 3 * WATCH_QUEUE


def test_a_watcher_that_is_deferred_gets_its_event_later(wire):
    client, gone = wire.client(), wire.client()
    for each in (client, gone):
        each.round_trip(get(KEY + b"?wait=true"))
    wire.port.budget.spend(TURN_US + 1)
    publish(wire, b"x")
    gone.hang_up()
    assert client.take() == b""
    wire.loop.run()
    assert b'"value":"x"' in client.take()
    assert gone.take() == b""
