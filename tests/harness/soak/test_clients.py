"""Which responses an untidy client accepts."""

import pytest

from jepsen_like.soak.clients import OK, REJECTED, classify
from jepsen_like.soak.operations import POLL
from jepsen_like.soak.wire import GRPC, JSON, Response

OPERATION = POLL._replace(min_bytes=5)
MESSAGE = b"\0\0\0\0\2ab"


def http(status: int, body: bytes) -> Response:
    return Response({":status": str(status), "content-type": JSON}, bytearray(body), True)


def grpc(code: int | None, body: bytes) -> Response:
    trailers = {} if code is None else {"grpc-status": str(code)}
    return Response({":status": "200", "content-type": GRPC, **trailers}, bytearray(body), True)


def test_complete_responses_and_retriable_errors_pass() -> None:
    for response in http(200, b'{"a":1}\n{"a":2}\n'), grpc(0, MESSAGE * 2):
        assert classify(OPERATION, response) == OK
    for response in http(503, b""), grpc(14, b""), http(200, b'{"error":{"grpc_code":8}}'):
        assert classify(OPERATION, response) == REJECTED


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (http(200, b'{"node":"ab'), "Unterminated"),
        (http(200, b"{}"), "shorter"),
        (http(401, b""), "HTTP 401"),
        (grpc(0, MESSAGE + MESSAGE[:-1]), "truncated"),
        (grpc(0, b""), "missing"),
        (grpc(13, b""), "gRPC 13"),
        (grpc(None, MESSAGE), "without a status"),
    ],
)
def test_other_responses_fail(response: Response, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        classify(OPERATION, response)
