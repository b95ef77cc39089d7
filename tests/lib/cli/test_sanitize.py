"""Keys and values on a terminal, which must not be steered by them, and in pipes."""

import pytest

from kvraft.lib.cli.sanitize import on_one_line
from kvraft.lib.quoting import visible
from tests.cli.conftest import Ran

EVIL = "a\x1b]0;title\x07\x1b[2J\x9b1m\x85\u202egpj\u2028\u2066\x7f\x08\rz"
SHOWN = "a\\x1b]0;title\\x07\\x1b[2J\\x9b1m\\x85\\u202egpj\\u2028\\u2066\\x7f\\x08\\x0dz"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (EVIL, SHOWN),
        ("lines\r\nand\ttabs\n", "lines\r\nand\ttabs\n"),
        ("ü 漢字 👩\u200d💻 \\x1b", "ü 漢字 👩\u200d💻 \\x1b"),
        ("\udc9b\udcff\ud800", "\\x9b\\xff\\ud800"),
        ("a\u200b\ufeff\U000e0041", "a\\u200b\\ufeff\\U000e0041"),
    ],
)
def test_characters_that_steer_a_terminal_are_escaped(text, shown):
    assert visible(text) == shown


def test_a_name_stays_on_its_line():
    assert on_one_line("/a\n/b\tc\x1b") == "/a\\n/b\\tc\\x1b"
    assert on_one_line("/a\r\n/b") == "/a\\x0d\\n/b"


def test_commands_show_safely_on_a_terminal_and_pass_on_everything_else(start_member):
    member = start_member()
    member.client.set(f"/d/{EVIL}", EVIL)
    member.client.set("/text", "one\n\ttwo")
    for words, out in (
        (["get", f"/d/{EVIL}"], f"{EVIL}\n"),
        (["set", "/x", EVIL], f"{EVIL}\n"),
        (["ls", "/d"], f"/d/{EVIL}\n"),
        (["get", "/text"], "one\n\ttwo\n"),
    ):
        assert member.ctl(*words) == Ran(0, out, "")
        shown = member.ctl(*words, terminal=True)
        assert shown == Ran(0, out.replace(EVIL, SHOWN), "")
    missing = ["get", f"/{EVIL}"]
    assert f"(/{EVIL})" in member.ctl(*missing).err
    assert f"(/{SHOWN})" in member.ctl(*missing, terminal=True).err
    for words in (["export"], ["-o", "extended", "get", "/x"], ["-o", "json", "get", "/x"]):
        assert "\x9b" in member.ctl(*words).out
        assert not set(member.ctl(*words, terminal=True).out) & set("\x1b\x9b\x85\u202e")
