"""Keys from environment variables: `APP_DB_HOST` is `/app/db/host`."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from kvraft.layers.confd.backends.listing import Closed, Listing, MergedChanges, NextChange, Read
from kvraft.layers.confd.functions.scalars import clean


def select(environ: Mapping[str, str], wanted: Sequence[str]) -> dict[str, str]:
    starts = tuple(key.lstrip("/").replace("/", "_").upper() for key in wanted)
    return {
        clean("/" + name.lower().replace("_", "/")): value
        for name, value in environ.items()
        if name.startswith(starts)
    }


class Environment:
    """The backend `env`: the variables that this process was started with, which never change."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ
        self._changes = MergedChanges()

    def read(self, wanted: Sequence[str]) -> Listing:
        return Listing(select(self._environ, wanted))

    def snapshot(self, wanted: Sequence[str]) -> Read:
        return self.read

    @contextmanager
    def follow(self, wanted: Sequence[str], index: int) -> Iterator[NextChange]:
        yield self._changes.wait

    def close(self) -> None:
        self._changes.fail(Closed())
