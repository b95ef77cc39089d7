"""The header blocks of HTTP/2 (HPACK, RFC 7541), without state wherever possible.

Decoding with `hpack` costs more than the rest of a call. The server therefore announces a dynamic
table of size 0. Once the client has complied, a field's bytes always mean the same, and are looked
up in a cache, as are whole blocks. Only `grpc-timeout` differs in each call; its few characters are
decoded here.

For example, a call with a timeout of five seconds may send this block:

    83                                 :method: POST, an index into the static table
    04 02 "/m"                         :path from that table, with a literal value
    00 0c "grpc-timeout" 02 "5S"       a literal name and value

`hpack` decodes each of these fields once. Then the decoder holds:

    fields          83 -> (:method, POST)     04 02 "/m" -> (:path, /m)     ...
    timeout name    00 0c "grpc-timeout"

The next call's block, with `02 "4S"`, is put together from those, and cached without the value:

    blocks          83 04 02 "/m" 00 0c "grpc-timeout" -> {:method: POST, :path: /m, ...}

From then on, a call of this method costs a search for the timeout's name, and one lookup. Most
clients send strings in Huffman code, which changes these bytes but not the method.

Fields that most clients send, and that hold no secret, are also cached for all connections. So a
new connection needs no `hpack` for them.
"""

from collections.abc import Iterable
from typing import Any, Final

from hpack import Decoder, HPACKError
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH

# This limits a header block, both encoded and decoded. gRPC's own limit is 8 KiB.
# A port that serves all routes over HTTP/2 uses `http2.MAX_PLAIN_HEADER_BYTES` instead, but falls
# back to this limit for encoded blocks while its request buffers are full.
MAX_HEADER_BYTES: Final = 16 << 10
# Each connection caches up to this many fields. A client uses about ten, plus one per gRPC method.
CACHED_FIELDS: Final = 64
# Longer fields are not cached: they are rare, and would make the cache large.
CACHED_FIELD_BYTES: Final = 256
# The cache that all connections share holds up to this many fields: enough for the path of each
# gRPC method, and a few fields per client library.
SHARED_FIELDS: Final = 256
# Each connection caches up to this many blocks. A client needs one per method that it calls often.
CACHED_BLOCKS: Final = 16
# A block with a larger decoded size is not cached. A usual block has a quarter of this size.
CACHED_BLOCK_BYTES: Final = 2048

EMPTY_TABLE: Final = b"\x20"
"""Begins a block to declare that the encoder uses no dynamic table."""

_FIELD_OVERHEAD_BYTES: Final = 32  # RFC 7541, section 4.1
# The first bits of a field say what it is (section 6); the other bits begin an integer.
_INDEXED: Final = 0x80  # name and value are in a table
_ADDED_TO_TABLE: Final = 0x40  # a literal that the dynamic table would store
# This bit precedes the length in the first byte of a string, and marks a Huffman-coded string.
_HUFFMAN: Final = 0x80
_LENGTH_MASK: Final = 0x7F
_TIMEOUT: Final = b"grpc-timeout"
# By the next 8 bits of a Huffman-coded timeout: its next character, and the length of that code.
_CODES: Final = {
    REQUEST_CODES[char] << 8 - REQUEST_CODES_LENGTH[char] | rest: (char, REQUEST_CODES_LENGTH[char])
    for char in b"0123456789HMSmun"
    for rest in range(1 << 8 - REQUEST_CODES_LENGTH[char])
}
_TIMEOUT_CODES: Final[list[tuple[int, int]]] = [_CODES.get(bits, (0, 99)) for bits in range(256)]
_MAX_TIMEOUT_BYTES: Final = 9  # eight digits and a unit
# Only these fields are shared, because the timing of a lookup would reveal whether another client
# has sent the same value.
_PUBLIC_NAMES: Final = frozenset(
    b":method :scheme :authority content-type user-agent te grpc-accept-encoding "
    b"client-api-version hasleader".split()
)
_PUBLIC_PATHS: Final = b"/etcdserverpb."

_shared_fields: Final[dict[bytes, tuple[bytes, bytes]]] = {}


class BlockError(Exception):
    """A block is malformed or too large, and the connection cannot continue."""


class BlockDecoder:
    """Decodes the blocks of one connection; it must see all of them, in order."""

    def __init__(self, max_bytes: int = MAX_HEADER_BYTES) -> None:
        """`max_bytes` limits the decoded size of a block."""
        self._max_bytes = max_bytes
        self._decoder = Decoder(max_bytes)
        self._is_stateless = False
        self._cache: dict[bytes, tuple[bytes, bytes]] = {}
        # The key of a cached block is its encoding without the value of `grpc-timeout`.
        self._blocks: dict[bytes, dict[bytes, bytes]] = {}
        self._timeout_name = b""  # how this client's timeout field begins

    def decode(self, block: bytes) -> dict[bytes, bytes]:
        """Return the last value of each field. Raises BlockError."""
        # The client confirms that it uses no dynamic table by starting a block with `EMPTY_TABLE`.
        if block.startswith(EMPTY_TABLE):
            self._decode(EMPTY_TABLE)
            self._is_stateless, block = True, block[len(EMPTY_TABLE) :]
        if not self._is_stateless or (block and _is_table_size_update(block[0])):
            fields = dict(self._decode(block))
            self._is_stateless = self._decoder.header_table_size == 0
            return fields
        name, key, timeout = self._timeout_name, block, b""
        timeout_at = block.find(name) if name else -1
        if 0 <= timeout_at < len(block) - len(name):
            at = timeout_at + len(name)
            end = at + 1 + (block[at] & _LENGTH_MASK)
            timeout = _decode_timeout(block[at:end], 0)
            key = block[:at] + block[end:]
        is_usual = timeout_at < 0 or bool(timeout)
        known = self._blocks.get(key) if is_usual else None
        if known is None:
            return self._decode_fields(block, key if is_usual else b"", timeout_at)
        fields = known.copy()
        if timeout:
            fields[_TIMEOUT] = timeout
        return fields

    def _decode_fields(self, block: bytes, key: bytes, timeout_at: int) -> dict[bytes, bytes]:
        """Decode field by field; cache the block under `key` if its timeout is at `timeout_at`."""
        fields = {}
        at = size = 0
        found_at, timeout_name = -1, self._timeout_name
        while at < len(block):
            end = _end_of_field(block, at)
            encoded = block[at:end]
            field = self._cache.get(encoded)
            if field is None:
                field = self._decode_field(encoded)
            name, value = field
            fields[name] = value
            size += len(name) + len(value) + _FIELD_OVERHEAD_BYTES
            if size > self._max_bytes:
                raise BlockError("the header list is too large")
            if name == _TIMEOUT:
                found_at = at
            at = end
        if timeout_name != self._timeout_name or len(self._blocks) >= CACHED_BLOCKS:
            self._blocks.clear()
        elif key and found_at == timeout_at and size <= CACHED_BLOCK_BYTES:
            self._blocks[key] = fields.copy()
        return fields

    def _decode_field(self, encoded: bytes) -> tuple[bytes, bytes]:
        if self._timeout_name and encoded.startswith(self._timeout_name):
            value = _decode_timeout(encoded, len(self._timeout_name))
            if value:
                return _TIMEOUT, value
        field = _shared_fields.get(encoded)
        if field is None:
            field = self._decode(encoded)[0]
            _share(encoded, field)
        if field[0] == _TIMEOUT:
            # Remember how this client encodes the name `grpc-timeout`, to find it in later blocks.
            # The name is a literal, because it is not in the static table.
            length, at = _read_integer(encoded, 1, _LENGTH_MASK)
            if self._timeout_name != encoded[: at + length]:
                self._timeout_name = encoded[: at + length]
                # The keys of the cached blocks depend on the encoded name.
                self._blocks.clear()
        if len(self._cache) >= CACHED_FIELDS:
            self._cache.clear()
        if len(encoded) <= CACHED_FIELD_BYTES:
            self._cache[encoded] = field
        return field

    def _decode(self, block: bytes) -> list[tuple[bytes, bytes]]:
        try:
            fields: Any = self._decoder.decode(block, raw=True)
        except (HPACKError, ValueError) as error:
            raise BlockError(str(error)) from None
        return [(bytes(name), bytes(value)) for name, value in fields]


def _share(encoded: bytes, field: tuple[bytes, bytes]) -> None:
    """Cache a field for all connections, if it is public."""
    name, value = field
    is_public = name in _PUBLIC_NAMES or (name == b":path" and value.startswith(_PUBLIC_PATHS))
    if is_public and len(encoded) <= CACHED_FIELD_BYTES:
        if len(_shared_fields) >= SHARED_FIELDS:
            _shared_fields.clear()
        _shared_fields[encoded] = field


def _decode_timeout(field: bytes, at: int) -> bytes:
    """Decode the value at this position; empty if it is unusual, and left to `hpack`."""
    length = field[at] & _LENGTH_MASK
    if length > _MAX_TIMEOUT_BYTES or at + 1 + length != len(field):
        return b""
    if not field[at] & _HUFFMAN:
        return field[at + 1 :]
    value: list[int] = []
    # `bits` holds the `count` input bits that are not decoded yet.
    bits = count = 0
    while True:
        if count < 8 and at + 1 < len(field):
            at += 1
            bits, count = bits << 8 | field[at], count + 8
        if count < 8 and bits == (1 << count) - 1:  # padding
            return bytes(value)
        char, code_bits = _TIMEOUT_CODES[bits << 8 >> count]
        if code_bits > count:
            return b""
        value.append(char)
        count -= code_bits
        bits &= (1 << count) - 1


def _is_table_size_update(first: int) -> bool:
    return first & 0xE0 == 0x20


def _end_of_field(block: bytes, at: int) -> int:
    """Return where the field at this position ends, without decoding it."""
    first = block[at]
    if _is_table_size_update(first):
        raise BlockError("a table size update follows a field")
    if first & _INDEXED:
        return _read_integer(block, at, 0x7F)[1]
    index, at = _read_integer(block, at, 0x3F if first & _ADDED_TO_TABLE else 0x0F)
    # Skip the value. A field without an index has a literal name before its value.
    for _ in range(1 if index else 2):
        length, at = _read_integer(block, at, _LENGTH_MASK)
        at += length
    return at


def _read_integer(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """Return the integer that begins in the masked bits (section 5.1), and where it ends."""
    if at >= len(block):
        raise BlockError("a field is truncated")
    number = block[at] & mask
    if number < mask:
        return number, at + 1
    for position in range(at + 1, min(at + 5, len(block))):
        number += (block[position] & 0x7F) << 7 * (position - at - 1)
        if block[position] < 0x80:
            return number, position + 1
    raise BlockError("an integer is truncated or too large")


def encode_block(fields: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encode fields as literals, which any decoder reads in any state."""
    out = bytearray()
    for field in fields:
        out.append(0)
        for text in field:
            length = len(text)
            if length >= 0x7F:
                out.append(0x7F)
                length -= 0x7F
                while length >= 0x80:
                    out.append(length & 0x7F | 0x80)
                    length >>= 7
            out.append(length)
            out += text
    return bytes(out)
