"""The roles that THREAT_MODEL.md recommends: each layer can write only its own keys."""

import pytest

from kvraft.client.errors import Unauthorized
from kvraft.embedded.node import Node
from kvraft.layers.fleet import records
from kvraft.layers.fleet.model import DesiredState
from kvraft.layers.fleet.registry import Registry
from tests.layers.fleet.fleets import NOTHING

TREES = {"fleet": "/_coreos.com/fleet", "flannel": "/coreos.com/network", "app": "/app"}


@pytest.mark.ci
@pytest.mark.asyncio
async def test_each_layer_can_write_only_its_own_keys():
    async with Node() as node, node.client() as guest:
        await guest.auth.add_user("root", "secret")
        for name, tree in TREES.items():
            await guest.auth.add_role(name, read=[f"{tree}*"], write=[f"{tree}*"])
            await guest.auth.add_user(name, "secret", [name])
        await guest.auth.enable()
        for name, tree in TREES.items():
            async with node.client(username=name, password="secret") as user:
                await user.set(f"{tree}/key", "value")
                assert (await user.get(tree, recursive=True, quorum=True)).node.nodes
                async with user.watch(tree, recursive=True, initial=True) as events:
                    await anext(events)
                for other in TREES.values():
                    if other != tree:
                        with pytest.raises(Unauthorized):
                            await user.set(f"{other}/key", "value")
            with pytest.raises(Unauthorized):
                await guest.set(f"{tree}/key", "value")
        async with node.client(username="fleet", password="secret") as store:
            await Registry(store, records.KeyLayout()).submit(
                "a.service", NOTHING, DesiredState.LAUNCHED
            )
        with pytest.raises(Unauthorized):
            await Registry(guest, records.KeyLayout()).submit(
                "b.service", NOTHING, DesiredState.LAUNCHED
            )
