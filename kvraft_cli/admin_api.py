"""Requests to the members and auth APIs, whose responses and errors are JSON documents.

Failures carry the bare text that the commands print. Endpoints and retries are left to the session.
(etcd-2.3.8.md, sections 19 and 22.)
"""

import posixpath
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from kvraft.client.codec import JSON, MEMBERS, MemberRecord, list_of, member_of, text_of
from kvraft.lib.cli.errors import RequestError, bare_failure, require_utf8
from kvraft.lib.go import gojson
from kvraft_cli.output import go_json_string
lazy from kvraft.lib.http.message import Response
lazy from kvraft_cli.session import Session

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
    expected: Collection[int] = (200,),
    with_message: Collection[int] = ANY_STATUS,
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
    if response.status in expected:
        return response
    if response.status in with_message:
        raise AdminError(text_of(parse_document(response), "message"))
    raise AdminError(f"unexpected status code {response.status}")


def list_members(api: Session, *, limited: bool = True) -> list[MemberRecord]:
    """List the members in the server's order. `limited=False` ignores --total-timeout."""
    response = request(api, "GET", MEMBERS, with_message=(), limited=limited)
    return [member_of(item) for item in list_of(parse_document(response), "members")]


def join_path(parent: str, name: str) -> str:
    """Join a parent path and a name, and normalize the result."""
    return posixpath.normpath(f"{parent}/{name}")


def to_json(value: object) -> str:
    """Encode dicts, lists, strings and None as Go's JSON encoder does."""
    if value is None:
        return "null"
    if isinstance(value, dict):
        fields = (f"{go_json_string(name)}:{to_json(field)}" for name, field in value.items())
        return "{" + ",".join(fields) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(to_json, value)) + "]"
    return go_json_string(str(value))


def parse_document(
    response: Response, convert: Callable[[dict[str, object]], object] | None = None
) -> dict[str, Any]:
    try:
        document = gojson.load(response.body.decode("utf-8", "replace"), convert)
    except gojson.JsonError as error:
        raise AdminError(str(error)) from None
    return document if isinstance(document, dict) else {}
