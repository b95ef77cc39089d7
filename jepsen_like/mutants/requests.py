"""Mutants of the rules that keep a write to its request, and a read to its permissions."""

from collections.abc import Callable, Iterator
from typing import Final

from jepsen_like.mutants.mutant import Function, OneTest, define, replaces, wraps
from kvraft.core.store.event import Event
from kvraft.server.api import keys, params
from kvraft.server.api.access import AccessControl, NeededPermission
from kvraft.server.v3 import unknown_fields

_READS: Final = "tests/server/api/test_listing_permission.py::"
_AGREEMENT: Final = _READS + "test_listings_and_watches_agree_with_direct_reads"
_WRITES: Final = "tests/server/api/test_keys_writes.py::"


@wraps(params, "read_params")
def _other_bodies_ignored(
    original: Function, query: bytes, body: bytes, method: bytes, content_type: bytes
) -> object:
    return original(query, body if content_type == params.FORM else b"", method, content_type)


@wraps(params, "read_params")
def _body_of_a_delete_ignored(
    original: Function, query: bytes, body: bytes, method: bytes, content_type: bytes
) -> object:
    return original(query, b"" if method == b"DELETE" else body, method, content_type)


@replaces(params, "_reject_ignored_conditions")
def _unread_condition_ignored(*_: object) -> Iterator[None]:
    return iter(())


@replaces(params, "_add_other_field")
def _other_fields_ignored(*_: object) -> bool:
    return True


@replaces(params, "_utf8_length")
def _any_bytes_accepted(text: bytes, is_last: bool) -> int:
    return len(text)


@replaces(AccessControl, "_may_read_values")
def _files_unchecked(*_: object) -> bool:
    return True


@replaces(AccessControl, "admit_listing")
def _long_listing_unchecked(
    access: AccessControl, exchange: object, view: object, respond: Callable[[], None]
) -> None:
    respond()


@replaces(Event, "without_values")
def _values_kept(event: Event) -> Event:
    return event


@wraps(AccessControl, "permission_for")
def _comparison_needs_no_read(original: Function, *args: object) -> NeededPermission:
    needed: NeededPermission = original(*args)
    return needed._replace(compares_value=False)


@replaces(unknown_fields, "check_unknown_field")
def _unknown_fields_ignored(*_: object) -> None:
    pass


@replaces(keys, "_would_empty_file")
def _dir_ignored(request: object) -> bool:
    return False


MUTANTS: Final = (
    define(
        "JSON body ignored", "A PUT whose body is not a form stores an empty value.",
        _other_bodies_ignored,
        OneTest(
            _WRITES + "test_a_body_without_a_readable_value_empties_no_key", "210",
            (b'{"value":"new"}', b"application/json"),
        ),
    ),
    define(
        "body of a DELETE ignored", "A DELETE with a condition in its form deletes any value.",
        _body_of_a_delete_ignored,
        OneTest(_WRITES + "test_a_delete_obeys_the_conditions_in_its_form", "101", (params.FORM,)),
    ),
    define(
        "condition in JSON ignored", "A write with a condition in a JSON body is unconditional.",
        _unread_condition_ignored,
        OneTest(
            _WRITES + "test_a_condition_that_cannot_be_read_is_rejected", "210",
            (b'{"prevValue":"ann"}', b"application/json"),
        ),
    ),
    define(
        "misspelled condition ignored", "A write ignores its unknown and repeated parameters.",
        _other_fields_ignored,
        OneTest(
            _WRITES + "test_a_misspelled_condition_is_obeyed", "code",
            (b"prevExists=false", b"prevExists=true", 105),
        ),
        OneTest(
            _WRITES + "test_no_condition_hides_another_one", "209", (b"prevIndex=0", b"prevIndex=3")
        ),
        OneTest(_WRITES + "test_a_name_in_another_case_empties_no_key", "209"),
    ),
    define(
        "unreadable value stored", "A value that is not UTF-8 is acknowledged.",
        _any_bytes_accepted,
        OneTest(_WRITES + "test_a_value_that_could_not_be_read_back_is_rejected", "209", (b"%FC",)),
    ),
    define(
        "listing shows any file", "A listing needs only the permission for its directory.",
        _files_unchecked, OneTest(_AGREEMENT, "shows .*/app/password", (("/app", "/app/color"),)),
    ),
    define(
        "long listing shows any file", "Only the files of a short listing are authorized.",
        _long_listing_unchecked,
        OneTest(_READS + "test_the_last_file_of_a_long_listing_is_checked", "UNAUTH", (2000,)),
    ),
    define(
        "watch shows a file at its directory", "`/a/*` lets a watch see the values of `/a`.",
        _values_kept, OneTest(_AGREEMENT, "wait=true.* shows", (("/app/*",),)),
    ),
    define(
        "writer tests a guess", "`prevValue` needs only the write permission.",
        _comparison_needs_no_read,
        OneTest(
            "tests/server/api/test_access.py::test_a_writer_cannot_test_a_guess_of_the_value",
            "401", (b"wrong",),
        ),
    ),
    define(
        "misspelled compare ignored", "The gateway ignores every unknown field.",
        _unknown_fields_ignored,
        OneTest(
            "tests/server/v3/test_unknown_fields.py::"
            "test_a_transaction_does_not_lose_its_misspelled_condition",
            "DID NOT RAISE", ("Compare",),
        ),
    ),
    define(
        "directory update empties a file", "An update with `dir=true` empties a file.",
        _dir_ignored, OneTest(_WRITES + "test_an_update_of_a_directory_empties_no_file", "104"),
    ),
)  # fmt: skip
