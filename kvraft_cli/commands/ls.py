"""`ls`: prints the keys of a directory as they arrive.

A listing may have any length, so none of it is kept. Output cannot be taken back: if the response
is cut off after something was printed, the command fails instead of trying another endpoint.
"""

from collections.abc import Iterator

from kvraft.client.codec import valid_text
from kvraft.lib.cli.errors import (
    INVALID_JSON,
    SUCCESS,
    BadResponse,
    RequestError,
    command_failure,
)
from kvraft.lib.cli.sanitize import on_one_line
from kvraft_cli.commands.keys import query_from_flags
from kvraft_cli.json_stream import NODES_END, NotStreamable, Reader, unescape
from kvraft_cli.session import EmptyBody, key_path, parse_result
lazy from kvraft.lib.cli.flags import Flags
lazy from kvraft.lib.http.message import Receive, Response
lazy from kvraft_cli.context import Context


def ls(context: Context, flags: Flags, arguments: list[str]) -> int:
    api = context.api
    key = arguments[0] if arguments else "/"
    listing = _Listing(context, flags.boolean("p"))
    query = query_from_flags(flags, recursive=flags.boolean("recursive"))
    try:
        listing.end(api.request("GET", key_path(key), query=query, receiver=listing.begin))
    except RequestError as error:
        raise command_failure(error) from None
    return SUCCESS


class _Listing:
    """Prints the keys of a response; `mark` appends a slash to directories."""

    def __init__(self, context: Context, mark: bool) -> None:
        self._context = context
        self._slash_directories = mark
        self._is_terminal = context.stdout.isatty()
        self._reader = Reader()
        # `_expects_root` is true until the root node of the response has been parsed.
        self._expects_root = True
        self._received = False
        self._printed = False

    def begin(self) -> Receive:
        """Prepare for a response. Raises RequestError if part of an earlier one was printed."""
        if self._printed:
            raise BadResponse("client: the listing is incomplete: the response was truncated")
        self._reader, self._expects_root, self._received = Reader(), True, False
        return self._on_data

    def end(self, response: Response) -> None:
        """Finish the response. Raises RequestError if it was not a complete listing."""
        if response.status not in (200, 201):
            parse_result(response.status, "", response.body)
        if not self._received:
            raise EmptyBody
        self._on_data(b"")
        try:
            self._reader.end()
        except NotStreamable:
            raise BadResponse(INVALID_JSON) from None

    def _on_data(self, data: bytes) -> None:
        self._received = True
        try:
            lines = list(self._lines(data))
        except NotStreamable:
            raise BadResponse(INVALID_JSON) from None
        if lines:
            self._printed = True
            self._context.stdout.write("".join(lines))

    def _lines(self, data: bytes) -> Iterator[str]:
        """Yield the lines that this chunk completes. A file lists itself, a directory does not."""
        for key, _, directory, _, _, nodes, _, _ in self._reader.feed(data):
            if nodes == NODES_END:
                continue
            if self._expects_root:
                self._expects_root = False
                if directory:
                    continue
            name = key or ""
            if "\\" in name:
                name = valid_text(unescape(name))
            if self._is_terminal:
                name = on_one_line(name)
            yield f"{name}/\n" if directory and self._slash_directories else f"{name}\n"
