"""Pages of long lists, and the tokens between them."""

import pytest

from kvraft.layers.fleet.api.documents import PageError, paginate, read_token, write_token


def test_a_token_holds_limit_and_page():
    assert write_token(2, 100) == "ZAACAA=="
    for tokens, page in ((["ZAACAA=="], 2), ([""], 1), ([], 1)):
        assert read_token(tokens, 100) == page


@pytest.mark.parametrize(
    ("tokens", "reason"),
    [
        (["ZAACAA==", "ZAACAA=="], "too many values for page token"),
        ([write_token(2, 50)], "token limit must be 100"),
        ([write_token(0, 100)], "token page must be greater than zero"),
        (["!"], "illegal base64 data at input byte 0"),
        (["ZAA!AA=="], "illegal base64 data at input byte 3"),
        (["ZAACA"], "illegal base64 data at input byte 4"),
        (["ZAACé"], "illegal base64 data at input byte 4"),
        (["ZAA="], "unexpected EOF"),
    ],
)
def test_bad_tokens(tokens, reason):
    with pytest.raises(PageError) as error:
        read_token(tokens, 100)
    assert str(error.value) == reason


@pytest.mark.parametrize(
    ("count", "sizes"),
    [(0, [0]), (9, [9]), (10, [10, 0]), (25, [10, 10, 5]), (30, [10, 10, 10, 0])],
)
def test_all_entries_are_on_one_page_each(count, sizes):
    pages, token = [], ""
    while not pages or token:
        page, token = paginate(range(count), read_token([token], 10), 10)
        pages.append(list(page))
    assert [len(page) for page in pages] == sizes
    assert sum(pages, []) == list(range(count))


def test_a_page_that_no_token_can_name_is_the_last():
    assert paginate(range(0x10000), 0xFFFF, 1) == (range(0xFFFE, 0xFFFF), "")
