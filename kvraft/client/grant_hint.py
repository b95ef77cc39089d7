"""Adds the missing `kvraftctl auth grant` command to the error of a denied lock or lease.

The keys of locks and elections are outside an application's prefix, where their user does not
expect them, and the server's error does not name the key.
"""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from kvraft.client.errors import EtcdError, Unauthorized
from kvraft.client.operations import KeyOperations
from kvraft.client.requests import stored_key
from kvraft.client.tree import parent_of


@contextmanager
def naming_grant(operations: KeyOperations, key: str) -> Iterator[None]:
    """Extend the text of an Unauthorized error with the grant that covers `key` and its subtree.

    The error's attributes stay as they are. Of nested blocks, the outermost one names the key.
    """
    try:
        yield
    except Unauthorized as error:
        prefix = stored_key(key)
        # `kvraftctl auth grant` rejects a prefix that contains `*`, so suggest the nearest parent
        # directory without one.
        while "*" in prefix:
            prefix = parent_of(prefix)
        user = getattr(operations, "_username", None)
        command = shlex.join(("kvraftctl", "auth", "grant", user or "USER", prefix))
        advice = "check the password, or run" if user else "log in as a user, after running"
        original = EtcdError(error.code, error.message, error.cause, error.index)
        error.args = (f"{original}; {advice} `{command}` as root",)
        raise
