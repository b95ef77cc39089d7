"""A client of the v3 API that uses grpcio, the reference implementation of gRPC."""

import grpc

from kvraft.core.mvcc import messages as mvcc
from kvraft.lib import protobuf
from tests.support.loops import TIMEOUT_S

OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # each channel has its own connection
]


class Stub:
    def __init__(self, url, credentials=None):
        address = url.partition("//")[2]
        if credentials is None:
            self.channel = grpc.insecure_channel(address, OPTIONS)
        else:
            self.channel = grpc.secure_channel(address, credentials, OPTIONS)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.channel.close()

    def _method(self, kind, name, response):
        path = f"/etcdserverpb.{name}"
        return kind(path, protobuf.encode, lambda data: protobuf.decode(response, data, 1 << 20))

    def put(self, *fields):
        method = self._method(self.channel.unary_unary, "KV/Put", mvcc.PutResponse)
        return method(mvcc.PutRequest(*fields), TIMEOUT_S)

    def get(self, *fields):
        method = self._method(self.channel.unary_unary, "KV/Range", mvcc.RangeResponse)
        return method(mvcc.RangeRequest(*fields), TIMEOUT_S)

    def watch(self, key):
        method = self._method(self.channel.stream_stream, "Watch/Watch", mvcc.WatchResponse)
        responses = method(iter([mvcc.WatchRequest(mvcc.WatchCreateRequest(key))]), TIMEOUT_S)
        assert next(responses).created
        return responses


def failure(function, *arguments):
    try:
        function(*arguments)
    except grpc.RpcError as error:
        return error.code().value[0], error.details()
    return None
