"""The URLs of members before the log has them."""

import pytest

from kvraft.core.replica.outcomes import MemberInfo
from kvraft.server.runtime.address_book import MAX_ADDRESS_HINTS, AddressBook

A, B = ("http://a:1",), ("http://b:1",)


def info(member: int, urls: tuple[str, ...]) -> MemberInfo:
    return MemberInfo(member, "", urls, ())


def none_removed(_: int) -> bool:
    return False


def test_hint_is_used_until_the_log_has_the_members_urls() -> None:
    book = AddressBook()
    assert book.add_hint(1, A)
    assert not book.add_hint(1, A), "unchanged"
    assert book.addresses({}, none_removed) == {1: A}
    assert book.addresses({1: info(1, A)}, none_removed) == {1: A}
    assert book.addresses({1: info(1, B)}, none_removed) == {1: B}, "the log has moved on"


def test_urls_from_the_log_are_listed_before_hints() -> None:
    book = AddressBook()
    members = {1: info(1, A)}
    assert book.addresses(members, none_removed) == {1: A}
    assert not book.add_hint(1, A)
    assert book.add_hint(1, B)
    assert book.addresses(members, none_removed) == {1: A + B}
    assert book.addresses({1: info(1, B)}, none_removed) == {1: B}
    assert book.addresses(members, none_removed) == {1: A}


def test_hint_that_includes_the_new_record_survives_the_update() -> None:
    book = AddressBook()
    book.addresses({1: info(1, A)}, none_removed)
    book.add_hint(1, B + A)
    assert book.addresses({1: info(1, B)}, none_removed) == {1: B + A}
    book.add_hint(1, B)
    assert book.addresses({1: info(1, B)}, none_removed) == {1: B}


def test_removed_members_are_forgotten() -> None:
    book = AddressBook()
    book.add_hint(1, A)
    assert book.addresses({}, lambda member: member == 1) == {}
    assert book.addresses({}, none_removed) == {}


@pytest.mark.parametrize("urls", [(), ("nonsense",), ("ftp://a:1",), ("http://a",)])
def test_invalid_urls_are_not_added_as_hints(urls: tuple[str, ...]) -> None:
    assert not AddressBook().add_hint(1, urls)


def test_the_number_of_hints_is_limited() -> None:
    book = AddressBook()
    for member in range(MAX_ADDRESS_HINTS):
        assert book.add_hint(member, A)
    assert not book.add_hint(MAX_ADDRESS_HINTS, A)
    assert book.add_hint(0, B), "a known one may move"


def test_own_urls_survive_the_replay_of_earlier_updates() -> None:
    book = AddressBook(own_id=1)
    book.add_hint(1, A)
    assert book.addresses({1: info(1, A)}, none_removed) == {1: A}
    assert book.addresses({1: info(1, B)}, none_removed) == {1: B + A}
