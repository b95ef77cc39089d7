"""JSON as Go writes it."""

import random
import re
import subprocess
import sys

import pytest

from kvraft.lib.go.json_encoding import PLACEHOLDER, escape, fill_in_slices, go_json


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "null"),
        (True, "true"),
        (7, "7"),
        (0.0, "0"),
        (2.0, "2"),
        (12.51731598553504, "12.51731598553504"),
        (0.000341, "0.000341"),
        (0.00001, "0.00001"),
        (1e-7, "1e-7"),
        (1.5e-12, "1.5e-12"),
        (9223372036854775807.0, "9223372036854776000"),
        (1e21, "1e+21"),
        (-0.5, "-0.5"),
        ('a<b>&\u2028\b"', '"a\\u003cb\\u003e\\u0026\\u2028\\u0008\\""'),
        ("\udcff", '"\\ufffd"'),
        ({"b": [1, "x"], "a": ()}, '{"b":[1,"x"],"a":[]}'),
    ],
)
def test_values_are_encoded_as_in_go(value, text):
    assert go_json(value) == text.encode()


def escape_each_character(text):
    short = {'"': '\\"', "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t"}

    def escaped(match):
        code = ord(match[0])
        return short.get(match[0], f"\\u{0xFFFD if code > 0xDC00 else code:04x}")

    special = '[\x00-\x1f"\\\\<>&\u2028\u2029\udc80-\udcff]'
    return re.sub(special, escaped, text.decode(errors="surrogateescape")).encode()


def random_texts(count):
    rng = random.Random(1)
    parts = [each.encode() for each in 'bfu?"\\<>&\0\b\f\n\r\t\x7f%é世\u2028\u2029\ufffd😀']
    parts += [b"\x80", b"\xe2\x80", b"\xed\xa0\x80", b"\xf0\x9f", b"\xc0\xaf"]
    for _ in range(count):
        alphabet = rng.sample([*parts, rng.randbytes(4)], rng.randint(1, 6))
        yield b"".join(rng.choices(alphabet, k=rng.choice([0, 1, 5, 20, 20, 300])))


def test_escaping_equals_that_of_each_character():
    for text in (bytes(range(256)), bytes(range(128)), b"\\b\\\b\\f\\\f", *random_texts(1000)):
        assert escape(text) == escape_each_character(text), text


@pytest.mark.parametrize("slice_bytes", [1, 2, 7])
def test_slices_never_split_a_character(slice_bytes):
    template = b'["%b","%b"]'
    for text in random_texts(100):
        texts = [text, text[1:9]]
        pieces = list(fill_in_slices(template % (PLACEHOLDER, PLACEHOLDER), texts, slice_bytes))
        assert b"".join(pieces) == template % tuple(map(escape, texts))
        assert all(0 < len(piece) <= 6 * (slice_bytes + 3) + len(template) for piece in pieces)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("module", "loads"), [("core.store.store", False), ("server.http.port", True)]
)
def test_only_servers_load_msgspec_at_their_start(module, loads):
    code = f"import sys, kvraft.{module}; print('msgspec' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == f"{loads}\n"
