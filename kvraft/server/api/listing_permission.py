"""Authorizes the files of a listing, for a client that may not read everything in the directory.

`AccessControl` checks a short directory when it admits the request. It checks a long one on the
frozen view of the response, in slices.

Invariant: the response begins only after all its files have been checked.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import TYPE_CHECKING

from kvraft.core.store.limits import GET_INLINE_NODES
from kvraft.core.store.node import File, Node
from kvraft.server.api.limits import LISTING_COST_US

if TYPE_CHECKING:
    from kvraft.core.auth.permission import Patterns
    from kvraft.core.store.view import FrozenTree
    from kvraft.server.http.exchange import Exchange


class FilePatterns:
    """A client's read patterns, ready to be matched with the children of one directory."""

    def __init__(self, prefix: bytes, patterns: list[Patterns]) -> None:
        """`prefix`: the directory's path, which ends with a slash."""
        self._prefix = prefix
        self._patterns = patterns
        starts = [b"_"]  # a listing omits hidden keys
        for each in patterns:
            starts += [path[len(prefix) :] for path in each.prefixes if path.startswith(prefix)]
        self._name_starts = tuple(starts)

    def cover(self, children: list[Node]) -> bool:
        """Whether the client may read each of these nodes whose value a listing shows."""
        prefix, starts = self._prefix, self._name_starts
        # Compiled code tests one prefix many times faster than a tuple, and one is the usual case.
        last = starts[-1]
        paths = [
            prefix + child.name
            for child in children
            if type(child) is File
            and not (child.name.startswith(last) or child.name.startswith(starts))
        ]
        for each in self._patterns:
            exact = each.exact
            paths = [path for path in paths if path not in exact]
        return not paths


class ListingCheck:
    """The `exchange.Stream` of a request while the files of its long listing are checked."""

    is_open_ended = False

    def __init__(
        self,
        exchange: Exchange,
        view: FrozenTree,
        children: Iterator[Node],
        patterns: FilePatterns,
        accept: Callable[[], None],
        reject: Callable[[], None],
    ) -> None:
        """`accept` becomes responsible for the view."""
        self._exchange = exchange
        self._view = view
        self._children = children
        self._patterns = patterns
        self._accept = accept
        self._reject = reject

    def start(self) -> None:
        self._view.on_evict = self._abort
        self._exchange.defer_response(self)
        self._check_slice()

    def _check_slice(self) -> None:
        if not self._view.is_open:
            return
        exchange = self._exchange
        children = list(islice(self._children, GET_INLINE_NODES))
        if not children:
            exchange.end_deferral()
            self._accept()
        elif self._patterns.cover(children):
            exchange.port.budget.spend(LISTING_COST_US)
            exchange.port.budget.later(self._check_slice, is_bulk=True)
        else:
            self._view.close()
            exchange.end_deferral()
            self._reject()

    def _abort(self) -> None:
        self._view.close()
        self._exchange.end_deferral()
        self._exchange.abort_response()

    def resume(self) -> None:
        """Do nothing: there is no output yet."""

    def shut_down(self) -> None:
        """Continue, as the listing itself would."""

    def abandon(self) -> None:
        self._view.close()
