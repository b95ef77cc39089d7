"""Routing of paths, and parsing of form fields and cluster sizes."""

import pytest

from kvraft.server.discovery.routes import Page, Route, form_value, match_route, parse_size
from tests.server.discovery.world import TOKEN

KEY = f"/_etcd/registry/{TOKEN}"


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/", Route(Page.ROOT)),
        ("/new", Route(Page.NEW)),
        ("/%6eew", Route(Page.NEW)),
        ("/health", Route(Page.HEALTH)),
        ("/robots.txt", Route(Page.ROBOTS)),
        ("/metrics", Route(Page.METRICS)),
        (f"/{TOKEN}", Route(Page.TOKEN, TOKEN, KEY)),
        (f"/{TOKEN}/", Route(Page.TOKEN, TOKEN, KEY)),
        (f"/{TOKEN}/m", Route(Page.MEMBER, TOKEN, f"{KEY}/m")),
        (f"/{TOKEN}/size", Route(Page.MEMBER, TOKEN, f"{KEY}/size")),
        (f"/{TOKEN}/a%20b", Route(Page.MEMBER, TOKEN, f"{KEY}/a b")),
        (f"/{TOKEN}/_config", Route(Page.CONFIG, TOKEN, f"{KEY}/_config")),
        (f"/{TOKEN}/%5Fconfig", Route(Page.CONFIG, TOKEN, f"{KEY}/_config")),
        (f"/{TOKEN}/_config/size", Route(Page.SIZE, TOKEN, f"{KEY}/_config/size")),
        *(
            (path, Route(Page.UNKNOWN))
            for path in (
                "/new/",
                "/New",
                f"/{TOKEN.upper()}",
                f"/{TOKEN[1:]}",
                f"/{TOKEN}0",
                f"/{TOKEN}/_config/",
                f"/{TOKEN}/_config/size/",
                f"/{TOKEN}/m/",
                f"/{TOKEN}/m/sub",
                f"/{TOKEN}/m%2Fsub",
                f"/{TOKEN}/_config/other",
                "/v2/keys",
                "/version",
                f"/{TOKEN}%0A",
            )
        ),
        ("//new", Route(Page.MOVED, key="/new")),
        ("/a/../new", Route(Page.MOVED, key="/new")),
        ("/%2e%2e/new", Route(Page.MOVED, key="/new")),
        (f"/{TOKEN}/./m", Route(Page.MOVED, key=f"/{TOKEN}/m")),
        (f"/{TOKEN}/../", Route(Page.MOVED, key="/")),
        ("//a//", Route(Page.MOVED, key="/a/")),
        ("/%zz", Route(Page.MALFORMED)),
        ("/%4", Route(Page.MALFORMED)),
    ],
)
def test_path_maps_to_its_route(path, expected):
    assert match_route(path) == expected


@pytest.mark.parametrize(
    ("form", "value"),
    [
        ("size=5", "5"),
        ("size=%2B5", "+5"),
        ("size=+5", " 5"),
        ("a=1&size=2&size=3", "2"),
        ("size", ""),
        ("SIZE=9", None),
        ("", None),
        ("size=;3", None),
        ("size=%zz&size=4", "4"),
        ("s%69ze=4", "4"),
    ],
)
def test_form_value_returns_the_first_valid_field(form, value):
    assert form_value(form, "size") == value


@pytest.mark.parametrize(
    ("text", "size"),
    [
        (None, 3),
        ("", 3),
        ("5", 5),
        ("007", 7),
        ("+5", 5),
        ("1000000", 1000000),
        ("9223372036854775807", (1 << 63) - 1),
        ("0" * 30 + "1", 1),
    ],
)
def test_valid_size_is_parsed(text, size):
    assert parse_size(text) == size


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        *(
            (text, f'strconv.Atoi: parsing "{text}": invalid syntax')
            for text in ("abc", "3.5", "0x10", " 5", "1_0", "+", "-", "5 ", "٣")
        ),
        *(
            (text, f'strconv.Atoi: parsing "{text}": value out of range')
            for text in ("99999999999999999999", "9223372036854775808", "-9223372036854775809")
        ),
        ("0", "size must be at least 1, got 0"),
        ("-1", "size must be at least 1, got -1"),
    ],
)
def test_invalid_size_is_rejected(text, problem):
    with pytest.raises(ValueError, match=r".") as raised:
        parse_size(text)
    assert str(raised.value) == problem
