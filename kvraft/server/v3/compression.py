"""Decompresses gRPC requests. Responses are never compressed, which every client accepts."""

import zlib
from typing import Final

from kvraft.core.mvcc.errors import Code, RpcError

_WINDOW_BITS: Final = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}


def decompress(encoding: bytes, data: bytes, limit: int) -> bytes:
    """Decompress a message, but no further than the limit of its size. Raises RpcError."""
    if encoding in (b"", b"identity"):
        raise RpcError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
    if encoding not in _WINDOW_BITS:
        name = encoding.decode(errors="replace")
        reason = f'grpc: Decompressor is not installed for grpc-encoding "{name}"; use gzip'
        raise RpcError(Code.UNIMPLEMENTED, reason)
    failure = "grpc: failed to decompress the received message"
    decompressor = zlib.decompressobj(_WINDOW_BITS[encoding])
    try:
        message = decompressor.decompress(data, limit + 1)
    except zlib.error as error:
        raise RpcError(Code.INTERNAL, f"{failure}: {error}") from None
    if len(message) > limit:
        reason = f"grpc: received message after decompression larger than max ({limit})"
        raise RpcError(Code.RESOURCE_EXHAUSTED, reason)
    if not decompressor.eof or decompressor.unused_data:
        raise RpcError(Code.INTERNAL, f"{failure}: it is truncated, or other data follows it")
    return message
