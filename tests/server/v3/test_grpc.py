"""gRPC calls of a real member, frame by frame."""

import asyncio
import gc
import gzip
import zlib
from contextlib import closing
from random import Random

import pytest
import pytest_asyncio

from kvraft.core.mvcc import errors
from kvraft.core.mvcc import messages as mvcc
from kvraft.lib import protobuf
from kvraft.lib.http.slots import PRESSURE_THRESHOLD
from kvraft.server.http import http2
from kvraft.server.http import http2_frames as h2
from kvraft.server.http.buffers import Reservation
from kvraft.server.http.limits import MAX_BUFFERED_BODY_BYTES, MAX_CALLS, MAX_UNSENT_BYTES
from kvraft.server.http.response import TOO_MANY_CALLS
from kvraft.server.http.scheduling import SHARE_LONG_JOBS, TURN_US, Share
from kvraft.server.v3.backend import MAX_LONG_JOBS
from kvraft.server.v3.call import RECORD_BYTES
from kvraft.server.v3.messages import (
    CampaignRequest,
    HealthRequest,
    LeaderRequest,
    LockResponse,
    UnlockRequest,
)
from tests.server.grpc_client import (
    CREATE,
    GET,
    KEEP_ALIVE,
    OK,
    PUT,
    RANGE,
    TXN,
    WATCH,
    Client,
    framed,
)
from tests.server.http import frames
from tests.server.v3.transports import without_leaks
from tests.support.loops import until

pytestmark = pytest.mark.asyncio

LOCK = "/v3lockpb.Lock/Lock"


@pytest_asyncio.fixture
async def server(tmp_path):
    async with without_leaks(tmp_path) as server:
        yield server


@pytest.mark.ci
async def test_invalid_calls_return_their_status_codes(server):
    client = server.connect(Client)
    too_large = "grpc: received message larger than max (2097153 vs. 2097152)"
    for path, body, flags, expected in [
        ("/a.B/C", GET, 0, (12, "unknown method /a.B/C")),
        ("/grpc.health.v1.Health/Check", framed(HealthRequest("x")), 1, (5, "unknown service")),
        (PUT, b"\0" + (2097153).to_bytes(4), 0, (8, too_large)),
        (WATCH, CREATE + b"\0" + (2097153).to_bytes(4), 0, (8, too_large)),
        (PUT, framed(mvcc.PutRequest(b"k", bytes(2097152 - 7))), 1, errors.REQUEST_TOO_LARGE),
        (RANGE, GET[:-1], 1, (13, "grpc: the last message is truncated")),
        (RANGE, b"", 1, (3, "the call has no request message")),
        (RANGE, framed(b"\0"), 1, (3, "cannot decode the request: illegal field number 0")),
        (RANGE, framed(b""), 1, errors.EMPTY_KEY),
        (RANGE, framed(mvcc.RangeRequest(b"k", revision=9)), 1, errors.FUTURE_REVISION),
        (PUT, framed(mvcc.PutRequest(b"k", lease=9)), 1, errors.LEASE_NOT_FOUND),
        (TXN, framed(b"\x0a\0" * 8001), 1, errors.TOO_MANY_OPS),
    ]:
        assert await client.status(client.open(path, body, flags)) == expected
        await server.released()


@pytest.mark.ci
async def test_responses_to_reads_are_written_before_all_requests_are_served(server):
    client, written = server.connect(Client), []
    await client.put(b"v")
    client.write = written.append
    streams = range(3, 3 + 4 * http2.WRITE_BATCH_RESPONSES, 2)
    calls = [(frames.headers(id_, RANGE), *frames.data(id_, GET, h2.END_STREAM)) for id_ in streams]
    client.send_only(*(frame for call in calls for frame in call))
    await until(lambda: b"".join(written).count(b"grpc-status") == len(calls))
    assert max(each.count(b"grpc-status") for each in written) <= http2.WRITE_BATCH_RESPONSES


def compressed(data):
    return b"\1" + framed(data)[1:]


@pytest.mark.ci
@pytest.mark.parametrize(("name", "module"), [("gzip", gzip), ("deflate", zlib)])
async def test_requests_may_be_compressed(server, name, module):
    client = server.connect(Client)
    put = compressed(module.compress(protobuf.encode(mvcc.PutRequest(b"k", b"v" * 5000))))
    assert await client.status(client.open(PUT, put, grpc_encoding=name)) == OK
    stream = client.open(RANGE, GET, grpc_encoding=name)
    assert await client.status(stream) == OK
    assert client.messages(stream, mvcc.RangeResponse)[0].kvs[0].value == b"v" * 5000


@pytest.mark.ci
async def test_invalid_compressed_requests_are_rejected(server):
    client, valid = server.connect(Client), gzip.compress(GET[5:])
    too_large = gzip.compress(bytes(server.backend.max_message_bytes + 1))
    for name, data, code, text in [
        ("identity", valid, 13, "compressed flag set"),
        ("snappy", valid, 12, '"snappy"'),
        ("gzip", GET[5:], 13, "incorrect header"),
        ("gzip", valid[:-1], 13, "truncated"),
        ("gzip", valid + b"x", 13, "other data follows"),
        ("gzip", too_large, 8, "after decompression larger than max"),
    ]:
        status = await client.status(client.open(RANGE, compressed(data), grpc_encoding=name))
        assert (status[0], text in status[1]) == (code, True)


@pytest.mark.ci
async def test_decompressed_requests_count_towards_the_limit_of_the_port(server):
    client = server.connect(Client)
    small = compressed(gzip.compress(protobuf.encode(LeaderRequest(bytes(10_000)))))
    client.open("/v3electionpb.Election/Observe", small, grpc_encoding="gzip")
    await until(lambda: server.port.buffered_bytes == 10_003)
    server.port.request_buffers.used_bytes += MAX_BUFFERED_BODY_BYTES
    status = await client.status(client.open(RANGE, small, grpc_encoding="gzip"))
    server.port.request_buffers.used_bytes -= MAX_BUFFERED_BODY_BYTES
    assert status == errors.TOO_MANY_REQUESTS


@pytest.mark.ci
@pytest.mark.parametrize(("count", "size"), [(20, 100), (64, 64)])
async def test_nested_transactions_at_the_operation_limit_succeed(server, count, size):
    def nested(number):
        puts = [mvcc.PutRequest(b"%d/%d" % (number, n), b"v") for n in range(size)]
        branch = [mvcc.RequestOp(request_put=put) for put in puts]
        return mvcc.RequestOp(request_txn=mvcc.TxnRequest((), branch, branch))

    client = server.connect(Client)
    txn = mvcc.TxnRequest((), [nested(number) for number in range(count)])
    assert await client.status(client.open(TXN, framed(txn))) == OK
    last = mvcc.RangeRequest(b"%d/%d" % (count - 1, size - 1))
    assert server.backend.store.get(last).kvs[0].value == b"v"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("tail", "status"),
    [
        (b"", OK),
        (b"\x12", (3, "cannot decode the request: unexpected end of the message")),
        (b"\x12\x00", errors.KEY_NOT_FOUND),
        (b"\x50\x00" * 40_000, errors.TOO_MANY_OPS),
    ],
    ids=["valid", "truncated", "empty operation", "too many fields"],
)
async def test_long_txn_is_decoded_in_slices(server, tail, status):
    client = server.connect(Client)
    await client.put(b"")
    slots = client.protocol.share.long_jobs.of(is_bulk=True)
    for _ in range(SHARE_LONG_JOBS):
        await slots.acquire()
    reads = [mvcc.RequestOp(request_range=mvcc.RangeRequest(b"k"))] * 60
    nested = [mvcc.RequestOp(request_txn=mvcc.TxnRequest(failure=reads))] * 40
    stream = client.open(TXN, framed(protobuf.encode(mvcc.TxnRequest(success=nested)) + tail))
    await until(lambda: slots._waiters)
    assert server.backend.store.keyspace.txns == 0
    slots.release()
    assert await client.status(stream) == status


@pytest.mark.ci
async def test_messages_are_reassembled_across_data_frames(server):
    client = server.connect(Client)
    body = b"".join(framed(mvcc.LeaseRef(number)) for number in (1, 2, 3))
    stream = client.open(KEEP_ALIVE, body[:16], 0)
    await until(lambda: len(client.messages(stream, mvcc.LeaseResponse)) == 2)
    for byte in body[16:]:
        client.send_only(*frames.data(stream, bytes([byte])))
        await asyncio.sleep(0)
    client.send_only(*frames.data(stream, b"", h2.END_STREAM))
    assert await client.status(stream) == OK
    assert [each.id for each in client.messages(stream, mvcc.LeaseResponse)] == [1, 2, 3]


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(3))
async def test_pipelined_renewals_of_any_encoding_get_their_responses_in_order(server, seed):
    random, client = Random(seed), server.connect(Client)
    unusual = [b"", b"\x08\x81\x00", b"\x08\x01\x08\x02", b"\x08\x01\x12\xfd\x01" + bytes(253)]
    unusual.append(protobuf.encode(mvcc.LeaseRef(-5)))
    ids = [random.getrandbits(random.randrange(64)) for _ in range(600)]
    requests = [protobuf.encode(mvcc.LeaseRef(number)) for number in ids] + unusual
    random.shuffle(requests)
    body, stream = b"".join(map(framed, requests)), client.open(KEEP_ALIVE, b"", 0)
    while body:
        size = random.choice([1, 7, 100, 4000])
        client.send_only(*frames.data(stream, body[:size]))
        body = body[size:]
        await asyncio.sleep(0)
    client.send_only(*frames.data(stream, b"", h2.END_STREAM))
    assert await client.status(stream) == OK
    expected = [protobuf.decode(mvcc.LeaseRef, request, 9).id for request in requests]
    assert [each.id for each in client.messages(stream, mvcc.LeaseResponse)] == expected


@pytest.mark.ci
async def test_renewals_before_a_malformed_one_get_their_responses(server):
    client = server.connect(Client)
    body = framed(mvcc.LeaseRef(1)) + framed(mvcc.LeaseRef(2)) + framed(b"\x08")
    stream = client.open(KEEP_ALIVE, body + framed(mvcc.LeaseRef(3)), 0)
    assert (await client.status(stream))[0] == errors.Code.INVALID_ARGUMENT
    assert [each.id for each in client.messages(stream, mvcc.LeaseResponse)] == [1, 2]


@pytest.mark.ci
async def test_a_half_close_may_follow_the_request(server):
    client = server.connect(Client)
    await client.put(b"v")
    stream = client.open(RANGE, GET, 0)
    client.send_only(*frames.data(stream, b"", h2.END_STREAM))
    assert await client.status(stream) == OK
    assert client.payloads(stream, h2.RST_STREAM) == []


@pytest.mark.ci
async def test_only_the_ack_of_a_grpc_go_bandwidth_ping_is_delayed(server):
    client, bandwidth = server.connect(Client), bytes([2, 4, 16, 16, 9, 14, 7, 7])
    client.send_only(*(frames.Frame(h2.PING, 0, 0, one) for one in (bandwidth, bytes(8))))
    await until(lambda: client.payloads(0, h2.PING) == [bytes(8), bandwidth])
    client.send_only(frames.Frame(h2.PING, 0, 0, bandwidth))  # its timer must not leak


@pytest.mark.ci
async def test_large_response_releases_the_delayed_bandwidth_ping_ack(server, monkeypatch):
    monkeypatch.setattr(server.port.loop, "call_later", never_call(server.port.loop.call_later))
    client, bandwidth = server.connect(Client), bytes([2, 4, 16, 16, 9, 14, 7, 7])
    await client.put(bytes(2 * h2.BANDWIDTH_PING_DELAY_BYTES))
    client.send_only(frames.Frame(h2.PING, 0, 0, bandwidth))
    client.open(RANGE, framed(mvcc.RangeRequest(b"k")))
    await until(lambda: client.payloads(0, h2.PING) == [bandwidth])


def never_call(call_later):
    """Postpone the timer of the bandwidth ping beyond the test."""
    return lambda delay_s, call, *args, **kwargs: call_later(
        3600 if delay_s == h2.BANDWIDTH_PING_DELAY_S else delay_s, call, *args, **kwargs
    )


@pytest.mark.ci
async def test_calls_end_at_their_deadlines(server):
    client, now_s = server.connect(Client), server.port.loop.time()
    timeouts = "1H", "60M", "3600S", "3600000m", "2H", "soon"
    *due, later, invalid = [client.open(WATCH, CREATE, grpc_timeout=one) for one in timeouts]
    silent, partial = client.open(RANGE, b"", 0), client.open(WATCH, CREATE[:-1], 0)
    await until(lambda: all(client.payloads(one, h2.DATA) for one in (*due, later, invalid)))
    await until(lambda: server.backend.call_count == len(timeouts) + 2)
    client.protocol.check_deadline(now_s + 3599)
    for stream in silent, partial:
        assert await client.status(stream) == (4, "timed out waiting for the request message")
    assert server.backend.call_count == len(timeouts)
    client.protocol.check_deadline(now_s + 7199)
    for stream in due:
        assert await client.status(stream) == (4, "context deadline exceeded")
    assert server.backend.call_count == len([later, invalid])


@pytest.mark.ci
@pytest.mark.parametrize("ending", ["reset", "disconnect", "protocol error"])
async def test_calls_aborted_at_any_step_release_their_resources(server, ending):
    await server.connect(Client).put(bytes(100_000))
    calls = [
        (PUT, framed(mvcc.PutRequest(b"k", bytes(100_000)))),
        (PUT, GET[:-1]),
        (WATCH, CREATE),
        (KEEP_ALIVE, framed(mvcc.LeaseRef(1)) * 3),
        *[(LOCK, framed(CampaignRequest(b"lock")))] * 2,
        *[(RANGE, GET)] * (MAX_LONG_JOBS + 1),
    ]
    for iterations in (0, 1, 2, 3, 5, 8, 40):
        client = server.connect(Client)
        client.send_only(frames.initial_window(10))
        streams = [client.open(path, body, 0) for path, body in calls]
        for _ in range(iterations):
            await asyncio.sleep(0)
        if ending == "disconnect":
            client.hang_up()
        else:
            client.send_only(*map(frames.reset, streams if ending == "reset" else [0]))
        await server.released()
    # A canceled task releases its slot when it runs next.
    await until(lambda: server.backend._long_jobs.of(is_bulk=True)._value == MAX_LONG_JOBS)


@pytest.mark.ci
async def test_a_slow_watcher_queues_one_response_and_misses_nothing(server):
    watcher, writer = server.connect(Client), server.connect(Client)
    watcher.send_only(frames.initial_window(100))
    stream = watcher.open(WATCH, CREATE)
    await until(lambda: watcher.payloads(stream, h2.DATA))
    for _ in range(5):
        await writer.put(bytes(50_000))
        await until(lambda: server.port.unsent_bytes)
    assert server.port.unsent_bytes < 51_000
    watcher.send_only(frames.window_update(stream, 1 << 20))

    def revisions():
        responses = watcher.messages(stream, mvcc.WatchResponse)
        return [event.kv.mod_revision for response in responses for event in response.events]

    await until(lambda: revisions() == [2, 3, 4, 5, 6])


@pytest.mark.ci
async def test_a_failed_tls_handshake_leaves_nothing_behind(server):
    server.port.connection()  # the loop drops it without a call; the fixture checks for leaks


@pytest.mark.ci
async def test_call_and_response_buffer_limits_reject_calls(server):
    client = server.connect(Client)
    await client.put(bytes(50_000))
    server.backend.call_weight += MAX_CALLS
    assert await client.status(client.open(RANGE, GET)) == (8, TOO_MANY_CALLS)
    assert await client.status(client.open(WATCH, CREATE)) == (14, TOO_MANY_CALLS)
    server.backend.call_weight -= MAX_CALLS
    server.port.response_buffers.used_bytes += MAX_UNSENT_BYTES + 1
    assert await client.status(client.open(RANGE, GET)) == errors.UNREAD_RESPONSES
    history = framed(mvcc.WatchRequest(mvcc.WatchCreateRequest(b"k", start_revision=1)))
    assert await client.status(client.open(WATCH, history)) == (14, errors.UNREAD_RESPONSES[1])
    assert await client.status(client.open(PUT, framed(mvcc.PutRequest(b"small")))) == OK
    overwrite = framed(mvcc.PutRequest(b"k", bytes(50_000), prev_kv=True))
    revision = server.backend.store.keyspace.revision
    assert await client.status(client.open(PUT, overwrite)) == errors.APPLIED_UNREAD_RESPONSES
    assert server.backend.store.keyspace.revision == revision + 1
    server.port.response_buffers.used_bytes -= 1 << 20
    heavy = server.connect(Client)
    for _ in range(http2.HEAVY_STREAMS):
        heavy.open(RANGE, b"", 0)
    assert await heavy.status(heavy.open(RANGE, GET)) == errors.UNREAD_RESPONSES
    assert await client.status(client.open(RANGE, GET)) == OK
    server.port.response_buffers.used_bytes -= MAX_UNSENT_BYTES + 1 - (1 << 20)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("data_bytes", "status"), [(0, errors.RESPONSE_TOO_LARGE), (MAX_UNSENT_BYTES, OK)]
)
async def test_response_size_is_limited_relative_to_the_data_size(server, data_bytes, status):
    client = server.connect(Client)
    await client.put(bytes(50_000))
    server.backend.store.keyspace._written_bytes += data_bytes
    stream = client.open(RANGE, b"", 0)
    await until(lambda: server.backend.call_count)
    client.protocol._streams[stream].handler._count_encoding(
        int(MAX_UNSENT_BYTES * PRESSURE_THRESHOLD)
    )
    client.send_only(*frames.data(stream, GET, h2.END_STREAM))
    assert await client.status(stream) == status


def txn_of_ranges(count, *writes):
    read = mvcc.RequestOp(request_range=mvcc.RangeRequest(b"k", b"l", keys_only=True))
    return framed(mvcc.TxnRequest(success=[*writes, *[read] * count]))


async def put_keys(client, count):
    puts = [mvcc.RequestOp(request_put=mvcc.PutRequest(b"k%d" % n)) for n in range(count)]
    assert await client.status(client.open(TXN, framed(mvcc.TxnRequest(success=puts)))) == OK


@pytest.mark.ci
async def test_read_only_txn_is_aborted_early_if_response_buffers_are_full(server):
    client, others = server.connect(Client), Reservation(server.port.response_buffers)
    await put_keys(client, 100)
    others.add(server.port.response_buffers.limit_bytes + 1)
    assert await client.status(client.open(TXN, txn_of_ranges(100))) == errors.UNREAD_RESPONSES
    assert server.backend.store.keyspace.ranges < 10
    others.close()
    assert await client.status(client.open(TXN, txn_of_ranges(100))) == OK


@pytest.mark.ci
async def test_unencoded_txn_results_count_toward_the_response_buffers(server):
    client = server.connect(Client)
    await put_keys(client, 100)
    slots = client.protocol.share.long_jobs.of(is_bulk=True)
    for _ in range(SHARE_LONG_JOBS):
        await slots.acquire()
    write = mvcc.RequestOp(request_put=mvcc.PutRequest(b"a"))
    stream = client.open(TXN, txn_of_ranges(100, write))
    await until(lambda: slots._waiters)
    assert server.port.response_buffers.used_bytes == RECORD_BYTES * 100 * 100
    slots.release()
    assert await client.status(stream) == OK


@pytest.mark.ci
async def test_waiting_request_counts_toward_buffered_bytes(server):
    client = server.connect(Client)
    client.open("/v3electionpb.Election/Observe", framed(LeaderRequest(bytes(10_000))))
    client.open(WATCH, framed(mvcc.WatchRequest(mvcc.WatchCreateRequest(bytes(5000)))))
    await until(lambda: client.payloads(3, h2.DATA))
    await until(lambda: server.port.buffered_bytes == 10_003)


@pytest.mark.ci
async def test_queued_large_responses_hold_no_memory_and_delay_no_other_connection(server):
    flood, other = server.connect(Client), server.connect(Client)
    await other.put(bytes(200_000))
    slots = flood.protocol.share.long_jobs.of(is_bulk=True)
    for _ in range(SHARE_LONG_JOBS):
        await slots.acquire()
    streams = [flood.open(RANGE, GET) for _ in range(2 * MAX_LONG_JOBS)]
    await until(lambda: len(slots._waiters or ()) == len(streams))
    assert server.port.unsent_bytes == 0
    assert await other.status(other.open(RANGE, GET)) == OK
    slots.release()
    assert [await flood.status(stream) for stream in streams] == [OK] * len(streams)


@pytest.mark.ci
async def test_a_watcher_holds_no_events_while_it_queues_or_waits_for_its_client(server):
    client = server.connect(Client)
    for _ in range(5):
        await put_keys(client, 120)
    slots = client.protocol.share.long_jobs.of(is_bulk=False)
    for _ in range(SHARE_LONG_JOBS):
        await slots.acquire()
    client.send_only(frames.initial_window(0))

    def count_events():
        return sum(type(each) is mvcc.Event for each in gc.get_objects())

    before = count_events()
    client.open(WATCH, framed(mvcc.WatchRequest(mvcc.WatchCreateRequest(b"k", b"l", 1))))
    await until(lambda: slots._waiters)
    assert count_events() == before
    slots.release()
    await until(lambda: client.protocol.held_bytes > 5000)
    assert count_events() == before


@pytest.mark.ci
async def test_full_buffers_admit_only_small_requests_responses_and_batches(server):
    client, port = server.connect(Client), server.port
    await client.put(bytes(5000))
    with closing(Reservation(port.request_buffers)) as others:
        others.add(MAX_BUFFERED_BODY_BYTES + 1)
        assert await client.status(client.open(TXN, txn_of_ranges(1))) == OK
        assert await client.status(client.open(TXN, txn_of_ranges(50))) == errors.TOO_MANY_REQUESTS
    with closing(Reservation(port.response_buffers)) as others:
        others.add(MAX_UNSENT_BYTES + 1)
        assert await client.status(client.open(RANGE, GET)) == errors.UNREAD_RESPONSES
        renewals = client.open(KEEP_ALIVE, framed(mvcc.LeaseRef(1)) * 3)
        assert await client.status(renewals) == OK
        assert len(client.payloads(renewals, h2.DATA)) == 3


@pytest.mark.ci
async def test_events_and_lock_handovers_need_no_slot_of_bulk_reads(server):
    client = server.connect(Client)
    watches = [client.open(WATCH, CREATE) for _ in range(100)]
    locks = [client.open(LOCK, framed(CampaignRequest(b"l"))) for _ in range(2)]
    await until(lambda: all(client.payloads(stream, h2.DATA) for stream in (*watches, locks[0])))
    for slots in server.backend._long_job_slots(client.protocol.share, True):
        while not slots.locked():
            await slots.acquire()
    await client.put(bytes(150_000))
    for stream in watches:
        await until(lambda stream=stream: len(client.messages(stream, mvcc.WatchResponse)) == 2)
    [held] = client.messages(locks[0], LockResponse)
    client.open("/v3lockpb.Lock/Unlock", framed(UnlockRequest(held.key)))
    assert await client.status(locks[1]) == OK


@pytest.mark.ci
async def test_a_small_call_overtakes_queued_bulk_reads(server):
    client, slices = server.connect(Client), []

    def read():
        while True:
            server.port.budget.spend(TURN_US + 1)
            slices.append(None)
            yield

    reads = [asyncio.ensure_future(server.backend.run(read())) for _ in range(500)]
    await asyncio.sleep(0)
    stream = client.open(RANGE, framed(mvcc.RangeRequest(b"k", serializable=True)))
    while not client.payloads(stream, h2.DATA):  # noqa: ASYNC110 - it counts iterations
        await asyncio.sleep(0)
    assert len(slices) < 50
    for task in reads:
        task.cancel()
    await asyncio.wait(reads)


@pytest.mark.ci
async def test_busy_connection_does_not_starve_another_connection(server):
    backend, busy, order = server.backend, Share(), []

    async def work(share):
        await backend.wait_for_turn(share)
        backend.port.budget.spend(TURN_US + 1)
        order.append(share)

    await asyncio.gather(*map(work, [*[busy] * 200, Share()]))
    assert all(share is busy for share in order[-100:])


@pytest.mark.ci
async def test_long_jobs_are_interleaved(server):
    order = []

    def job(number):
        for _ in range(20):
            server.port.budget.spend(TURN_US + 1)
            order.append(number)
            yield

    await asyncio.gather(*(server.backend.run(job(number)) for number in range(5)))
    assert set(order[:20]) == set(order[-20:]) == set(range(5))


@pytest.mark.parametrize("pauses", [0, 3])
async def test_garbage_can_be_collected_between_the_slices_of_a_job(server, pauses):
    calls = []
    server.member.replica.on_v3_slice = lambda: calls.append(None)
    await server.backend.run(None for _ in range(pauses))
    assert len(calls) == pauses


@pytest.mark.ci
async def test_a_call_can_require_a_leader(server):
    client, core = server.connect(Client), server.member.replica.core
    tolerant, strict = client.open(WATCH, CREATE), client.open(WATCH, CREATE, hasleader="true")
    await until(lambda: client.payloads(tolerant, h2.DATA) and client.payloads(strict, h2.DATA))
    now_s = server.port.now_s
    server.port.budget._start_iteration()  # the next checks must not be deferred
    client.protocol.check_deadline(now_s)
    leader, core.leader = core.leader, 0
    client.protocol.check_deadline(now_s + 2 * server.backend.election_s)
    assert server.backend.call_count == 2
    client.protocol.check_deadline(now_s + 4 * server.backend.election_s)
    server.port.budget.full = False  # the next frames must be parsed at once
    new = client.open(RANGE, GET, hasleader="true")
    core.leader = leader
    assert await client.status(strict) == await client.status(new) == errors.NO_LEADER
    assert server.backend.call_count == 1


@pytest.mark.ci
async def test_draining_completes_unary_calls_and_ends_streams(server):
    client = server.connect(Client)
    watch, unary = client.open(WATCH, CREATE), client.open(RANGE, GET[:-1], 0)
    await until(lambda: server.backend.call_count == 2)
    client.protocol.drain()
    assert await client.status(watch) == errors.STOPPED
    client.send_only(*frames.data(unary, GET[-1:], h2.END_STREAM))
    assert await client.status(unary) == OK
    await until(lambda: client.eof_sent)


@pytest.mark.ci
async def test_a_stopping_port_waits_longer_for_a_unary_call(server, monkeypatch):
    client = server.connect(Client)
    unary = client.open(RANGE, GET[:-1], 0)
    await until(lambda: server.backend.call_count)
    monkeypatch.setattr("kvraft.server.http.port.LAST_CALLS_S", 600)
    draining = asyncio.create_task(server.port.drain(0))
    await until(lambda: len(client.payloads(0, h2.GOAWAY)) == 2)
    client.send_only(*frames.data(unary, GET[-1:], h2.END_STREAM))
    assert await client.status(unary) == OK
    client.hang_up()
    await draining
