"""Keys from variables."""

from __future__ import annotations

import pytest

from kvraft.layers.confd.backends.environment import Environment, select
from kvraft.layers.confd.backends.listing import Closed, Listing

VARIABLES = {
    "APP_DB_HOST": "h",
    "APP__X": "x",
    "APPLE": "a",
    "app_low": "l",
    "APP_A-B.C": "s",
    "OTHER": "o",
}


@pytest.mark.parametrize(
    ("wanted", "found"),
    [
        (["/app/db"], {"/app/db/host": "h"}),
        (["/app"], {"/app/db/host": "h", "/app/x": "x", "/apple": "a", "/app/a-b.c": "s"}),
        (["/nope"], {}),
        ([], {}),
        (["/apple", "/other"], {"/apple": "a", "/other": "o"}),
    ],
)
def test_names(wanted, found):
    assert select(VARIABLES, wanted) == found


def test_they_never_change():
    backend = Environment(VARIABLES)
    assert backend.read(["/other"]) == Listing({"/other": "o"})
    with backend.follow(["/other"], 0) as next_change:
        assert next_change(0) is None
        backend.close()
        with pytest.raises(Closed):
            next_change(None)
