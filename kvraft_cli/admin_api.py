"""Requests to the members and auth APIs, whose responses and errors are JSON documents.

Failures carry the bare text that the commands print. Endpoints and retries are left to the session.
(etcd-2.3.8.md, sections 19 and 22.)
"""

from __future__ import annotations

import json
import posixpath
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from kvraft.client.codec import MEMBERS, MemberRecord, list_of, member_of, text_of
from kvraft.lib.cli.errors import RequestError, bare_failure, require_utf8
from kvraft.lib.go.gojson import syntax_error
from kvraft.lib.http.message import JSON
from kvraft_cli.output import go_string

if TYPE_CHECKING:
    from kvraft.lib.http.message import Response
    from kvraft_cli.session import Session

ANY_STATUS: Final = range(600)


class AdminError(RequestError):
    """The server rejected the request, or its response is invalid; the text is for the user."""


@contextmanager
def bare_failures() -> Iterator[None]:
    """Turn a RequestError into a Failure that prints only the error's text."""
    try:
        yield
    except RequestError as error:
        raise bare_failure(error) from error


def request(
    api: Session,
    method: str,
    path: str,
    document: object = None,
    *,
    good: Collection[int] = (200,),
    explained: Collection[int] = ANY_STATUS,
    headers: Sequence[tuple[str, str]] = (),
    limited: bool = True,
) -> Response:
    """Send a request, and return the response if its status is in `expected`.

    Raises AdminError otherwise: with the server's message, if the status is in `with_message`.
    """
    body = None
    if document is not None:
        body = require_utf8(to_json(document), "an argument").encode()
    content_type = None if body is None else JSON
    response = api.request(method, path, body, content_type, headers=headers, limited=limited)
    if response.status in good:
        return response
    if response.status in explained:
        raise AdminError(text_of(document_of(response), "message"))
    raise AdminError(f"unexpected status code {response.status}")


def list_members(api: Session, *, limited: bool = True) -> list[MemberRecord]:
    """List the members in the server's order. `limited=False` ignores --total-timeout."""
    response = request(api, "GET", MEMBERS, explained=(), limited=limited)
    return [member_of(item) for item in list_of(document_of(response), "members")]


def path_of(parent: str, name: str) -> str:
    """Join a parent path and a name, and normalize the result."""
    return posixpath.normpath(f"{parent}/{name}")


def to_json(value: object) -> str:
    """Encode dicts, lists, strings and None as Go's JSON encoder does."""
    if value is None:
        return "null"
    if isinstance(value, dict):
        fields = (f"{go_string(name)}:{to_json(field)}" for name, field in value.items())
        return "{" + ",".join(fields) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(to_json, value)) + "]"
    return go_string(str(value))


def document_of(response: Response) -> dict[str, Any]:
    text = response.body.decode("utf-8", "replace")
    reason = syntax_error(text)
    if reason is not None:
        raise AdminError(reason)
    document = json.loads(text)
    return document if isinstance(document, dict) else {}
