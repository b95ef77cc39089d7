"""Fixtures. Tests that a mutant names cannot use them, because they also run outside pytest."""

import pytest
from msgpack import ExtType, packb

from kvraft.core.store.store import Store
from tests.core.store.drive import started


@pytest.fixture
def store() -> Store:
    """An empty store with log time set."""
    return started()


@pytest.fixture
def unaffordable(monkeypatch: pytest.MonkeyPatch) -> bytes:
    """Bytes for which msgpack's decoder runs out of memory."""
    data = packb(ExtType(1, b""))
    monkeypatch.setattr(ExtType, "__new__", lambda *_: bytes(1 << 60))
    return data
