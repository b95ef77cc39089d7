"""How an observer batches lease renewals, and when it tries another member."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from kvraft.core.mvcc.errors import Code, RpcError
from kvraft.core.mvcc.messages import ANONYMOUS, Caller, LeaseRef
from kvraft.server.observer.v3 import CallForwarder, ForwardedCall, _serve_each

pytestmark = pytest.mark.asyncio


class Members(CallForwarder):
    """A forwarder whose requests wait in `requests` until the test responds."""

    def __init__(self, *endpoints):
        self.requests, self.unresponsive = asyncio.Queue(), []
        context = SimpleNamespace(
            upstream=None,
            director=SimpleNamespace(available=lambda: list(endpoints)),
            health=SimpleNamespace(mark_unresponsive=self.unresponsive.append),
        )
        super().__init__(context, None, 60, pytest.fail)

    def renew(self, lease_ids, token=b"", caller=ANONYMOUS):
        calls = [
            ForwardedCall("lease/keepalive", LeaseRef(n), token, False, caller) for n in lease_ids
        ]
        return asyncio.gather(*map(self.send, calls), return_exceptions=True)

    async def _exchange(self, pool, endpoint, message, timeout_s, pieces, retryable):
        headers, body = message.split(b"\r\n\r\n")
        ids = [int(each["ID"]) for each in json.loads(b"[%b]" % body.replace(b"}{", b"},{"))]
        error = asyncio.Future()  # its result is None for a success
        self.requests.put_nowait(
            SimpleNamespace(to=endpoint, ids=ids, headers=headers, error=error)
        )
        if code := await error:
            return SimpleNamespace(status=400, body=json.dumps({"code": code, "message": ""}))
        pieces += [response for (response,) in responses_to(ids)]
        return SimpleNamespace(status=200)


def responses_to(lease_ids):
    return [[b'{"result":{"ID":"%d"}}\n' % each] for each in lease_ids]


async def test_renewals_that_arrive_during_a_request_share_the_next_ones():
    members = Members("a")
    early = members.renew([-1])
    first = await members.requests.get()
    late = members.renew(range(300))
    first.error.set_result(None)
    batches = [await members.requests.get() for _ in range(2)]
    assert [each.ids for each in batches] == [list(range(256)), list(range(256, 300))]
    for each in batches:
        each.error.set_result(None)
    assert await early + await late == responses_to(range(-1, 300))
    assert members.requests.empty()


async def test_renewals_share_a_request_only_with_those_of_the_same_caller():
    members = Members("a")
    callers = [Caller("app", 1), Caller("app", 1), Caller("app", 2), Caller("root", 1)]
    callers += [ANONYMOUS, ANONYMOUS]
    renewals = [members.renew([n], b"token%d" % n, each) for n, each in enumerate(callers)]
    for ids in ([0, 1], [2], [3], [4], [5]):
        request = await members.requests.get()
        assert request.ids == ids
        assert b"Authorization: token%d" % ids[0] in request.headers
        request.error.set_result(None)
    await asyncio.gather(*renewals)


async def test_expired_token_fails_no_other_token_of_its_user():
    members = Members("a")
    expired = members.renew([1], b"expired", Caller("app", 1))
    valid = members.renew([2], b"valid", Caller("app", 1))
    for token, code in ((b"expired", Code.UNAUTHENTICATED), (b"valid", None)):
        request = await members.requests.get()
        assert b"Authorization: " + token in request.headers
        request.error.set_result(code)
    assert await valid == responses_to([2])
    assert [(type(each), each.code) for each in await expired] == [(RpcError, Code.UNAUTHENTICATED)]


@pytest.mark.parametrize("winner", range(3))
async def test_slow_attempt_continues_beside_those_at_other_members(winner, monkeypatch):
    monkeypatch.setattr("kvraft.server.observer.v3.RENEWAL_FAILOVER_S", 0)
    members = Members("a", "b", "c")
    renewals = members.renew([1, 2])
    attempts = [await members.requests.get() for _ in range(3)]
    assert [(each.to, each.ids) for each in attempts] == [(name, [1, 2]) for name in "abc"]
    assert members.unresponsive == ["a", "b"]
    attempts.pop(winner).error.set_result(None)
    assert await renewals == responses_to([1, 2])
    assert not any(each.error.done() for each in attempts)
    await members.stop()
    assert all(each.error.cancelled() for each in attempts)


async def test_client_that_leaves_does_not_cancel_its_batch():
    members = Members("a")
    leaving, staying = members.renew([1]), members.renew([2])
    request = await members.requests.get()
    leaving.cancel()
    await asyncio.gather(leaving, return_exceptions=True)
    request.error.set_result(None)
    assert await staying == responses_to([2])


async def test_responses_keep_the_order_of_their_stream(monkeypatch):
    pending, responses = iter(range(20)), []

    async def forward(request, _):
        for _ in range(20 - request):
            await asyncio.sleep(0)
        return request

    async def send(response):
        responses.append(response)

    stream = SimpleNamespace(poll=lambda: next(pending, None))
    monkeypatch.setattr("kvraft.server.observer.v3.pipeline_depth", lambda _: 20)
    call = SimpleNamespace(send=send, input_ended=True, hold=lambda _: None)
    await _serve_each(forward, stream, call)
    assert responses == list(range(20))
