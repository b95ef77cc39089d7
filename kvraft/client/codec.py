"""Keeps passwords off connections in clear text; all our clients use this rule.

With an https URL, no password may go to an http URL that a member advertises or that a server
redirects to. A password may go to an http URL that the user gave.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TypeVar

Url = TypeVar("Url")


def is_downgrade(source: object, target: object) -> bool:
    """Whether the URL `source` is encrypted and the URL `target` is not."""
    return str(source).startswith("https:") and not str(target).startswith("https:")


def without_downgrades(given: Collection[object], advertised: Iterable[Url]) -> list[Url]:
    """The advertised URLs that are encrypted if a given one is."""
    return [url for url in advertised if not any(is_downgrade(one, url) for one in given)]


def has_password(target: str, body: bytes | None) -> bool:
    """Whether the body of a request may hold a password."""
    return bool(body) and "/v2/auth/users/" in target
