"""kvraft/lib/quoting.py: what is left out of what people are shown."""

from __future__ import annotations

import pytest

from kvraft.lib.quoting import one_line, without_credentials


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("http://user:secret@h:1/token", "http://***@h:1/token"),
        ("http://secret@h:1", "http://***@h:1"),
        ("a=http://u:secret@h:1,b=https://u:sec@ret@i:2", "a=http://***@h:1,b=https://***@i:2"),
        ('parse "http://u:secret@h": no port', 'parse "http://***@h": no port'),
        ("http://user:se/cr?et@h:1", "http://***@h:1"),
        ("--discovery-proxy=user:secret@proxy:3128", "--discovery-proxy=***@proxy:3128"),
        ("user:secret@proxy:3128", "***@proxy:3128"),
        ("variable ETCD_DISCOVERY_PROXY=user:se=cret@h", "variable ETCD_DISCOVERY_PROXY=***@h"),
    ],
)
def test_credentials_are_left_out(text: str, left: str) -> None:
    assert without_credentials(text) == left


@pytest.mark.parametrize(
    "text",
    [
        *("http://h:1/v2/keys/me@home", "http://h/me@home", "http://[::1]:2/a:b@c"),
        *("mail me@home", "no such user: a@b", "http://h:1 to a@b"),
    ],
)
def test_other_text_stays(text: str) -> None:
    assert without_credentials(text) == text


def test_one_line_shows_what_people_write_and_no_end_of_a_line() -> None:
    assert one_line("a\r\nb\x1b\t\u3000👩\u200d💻") == "a\\r\\nb\\x1b\t\u3000👩\u200d💻"
