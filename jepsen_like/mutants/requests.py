"""Mutants of the rules that keep a write from doing something else than its request says."""

from typing import Final

from jepsen_like.mutants.mutant import Function, OneTest, define, wraps
from kvraft.server.api import params

_WRITES: Final = "tests/server/api/test_keys_writes.py::"


@wraps(params, "read_params")
def _other_bodies_ignored(
    original: Function, query: bytes, body: bytes, method: bytes, content_type: bytes
) -> object:
    return original(query, body if content_type == params.FORM else b"", method, content_type)


MUTANTS: Final = (
    define(
        "JSON body ignored", "A PUT whose body is not a form stores an empty value.",
        _other_bodies_ignored,
        OneTest(
            _WRITES + "test_a_body_without_a_readable_value_empties_no_key", "210",
            (b'{"value":"new"}', b"application/json"),
        ),
    ),
)  # fmt: skip
