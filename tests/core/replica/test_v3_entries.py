"""Short v3 entries are written and read as by the codec of all requests."""

from random import Random

import pytest

from kvraft.core.replica import v3_entries
from kvraft.core.store.request import Op, Request, decode_request, encode_request


@pytest.mark.parametrize("seed", range(3))
def test_entries_equal_those_of_the_generic_codec(seed):
    random = Random(seed)
    for _ in range(500):
        number = random.choice([0, (1 << 32) - 1, 1 << 32, random.getrandbits(64)])
        command, timed = random.randbytes(random.choice([0, 1, 9, 255, 256])), random.random() < 0.5
        data = v3_entries.encode(number, command, timed)
        assert data == encode_request(number, Request.v3(command, timed=timed))
        is_short = number >= 1 << 32 and len(command) < 256
        assert v3_entries.short_command(data) == (command if is_short else None)
        at = random.randrange(len(data))
        other = data[:at] + random.randbytes(random.randrange(3)) + data[at + 1 :]
        if (found := v3_entries.short_command(other)) is not None:
            number, request = decode_request(other)
            assert (v3_entries.request_id(other), found) == (number, request.value)
            assert request.op == Op.V3
