"""The flag reference is current, and the troubleshooting page quotes real messages."""

import ast
import re
from typing import Final

from tests.docs import flag_reference
from tests.docs.runner import ROOT

# Placeholders and example values in a quoted message.
_VARIABLE: Final = re.compile(r'\.\.\.|\b(?:URL|REASON|\d+s?)\b|"x"')
_FROM_OPENSSL: Final = {"peer did not return a certificate"}


def test_the_flag_reference_is_current() -> None:
    page = flag_reference.PAGE.read_text("utf-8")
    assert page == flag_reference.page_text(), "run python -m tests.docs --update docs/flags.md"


def test_the_messages_in_troubleshooting_occur_in_the_source() -> None:
    """Checks the first column of each `Message` table."""
    literals = "\n".join(
        node.value
        for path in (ROOT / "kvraft").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    )
    page = (ROOT / "docs" / "troubleshooting.md").read_text("utf-8")
    tables = "".join(re.findall(r"^\| Message .*\n((?:\|.*\n)+)", page, re.MULTILINE))
    cells = "".join(re.findall(r"^\|([^|]*)", tables, re.MULTILINE))
    parts = [part for text in re.findall("`(.+?)`", cells) for part in _VARIABLE.split(text)]
    assert parts
    unknown = {part for part in parts if part.strip(" :") not in literals}
    assert not unknown - _FROM_OPENSSL
