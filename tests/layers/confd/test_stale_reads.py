"""confd misses no change, even if local reads lag or a key changes between two reads."""

from contextlib import closing
from functools import partial

import pytest

from kvraft import Client
from kvraft.layers.confd.backends.store import Store
from kvraft.layers.confd.update import read_group
from tests.client.lagging import lagging_member
from tests.layers.confd.fakes import FakeStore, resource


@pytest.mark.parametrize("plain", [True, False], ids=["direct", "client"])
def test_read_returns_the_current_value(plain):
    with (
        lagging_member("/d", "/d/a", stale="old", current="new") as member,
        closing(Store([member.url], partial(Client, member.url), plain)) as store,
    ):
        assert store.read(["/d"]).values == {"/d/a": "new"}


def test_each_notices_a_change_between_its_reads(tmp_path):
    class ChangedAfterFirstRead(FakeStore):
        def read(self, wanted):
            listing = super().read(wanted)
            if self.index == 1:
                self.set(next(iter(listing.values)), "new")
            return listing

    store = ChangedAfterFirstRead({"/a": "old", "/sites/b": "old"})
    sites = resource(tmp_path, each="/sites/*")
    (listing,), index = read_group(store, (sites,))
    assert listing.values == {"/a": "old", "/sites/b": "old"}
    with store.follow(sites.store_keys, index) as next_change:
        assert next_change(0) is not None
