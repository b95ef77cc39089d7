"""The parser of responses, which all clients share."""

from contextlib import closing

import pytest

from kvraft.lib.http.message import ResponseParser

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
