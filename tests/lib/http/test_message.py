"""The parser of responses, which all clients share."""

import random
from contextlib import closing

import pytest

from kvraft.lib.http.message import Headers, ResponseParser

BODY = b"a\r\n b\n\n"


@pytest.mark.parametrize("end", [b"\r\n", b"\n"])
def test_folded_headers_are_parsed_at_any_split_point(end):
    lines = [b"HTTP/1.1 100 Continue", b"", b"HTTP/1.1 200 OK", b"X: a", b"\tb", b" c"]
    data = end.join([*lines, b"Content-Length:", b" %d" % len(BODY), b"", BODY])
    splits = [[data[:at], data[at:]] for at in range(len(data))]
    for pieces in [*splits, [bytes([byte]) for byte in data]]:
        with closing(ResponseParser()) as reader:
            for piece in pieces:
                reader.feed(piece)
            assert reader.complete
            assert (reader.fields[0], reader.take_body()) == ((b"X", b"a b c"), BODY)


def test_an_exit_from_a_signal_handler_passes_through_the_parser():
    class Interrupted(ResponseParser):
        def on_body(self, data):
            raise SystemExit(7)

    with closing(Interrupted()) as reader, pytest.raises(SystemExit):
        reader.feed(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na")


def test_headers_are_found_by_their_whole_name_in_any_case(seed):
    rng, names = random.Random(seed), ("Index", "INDEX", "X-Index", "Index-2")
    values = ("", "1", "Index: 2", "\x85\xa0\xc4")
    for _ in range(200):
        fields = [(rng.choice(names), rng.choice(values)) for _ in range(rng.randrange(4))]
        headers = Headers("".join(f"{n}: {v} \r\n" for n, v in fields).encode("latin-1"))
        expected = {name.lower(): value for name, value in reversed(fields)}
        assert (dict(headers), len(headers)) == (expected, len(expected))
        for name in names:
            assert headers.get(name, "none") == expected.get(name.lower(), "none")
            assert (name in headers) == (name.lower() in expected)
