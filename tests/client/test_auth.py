"""Users by way of a real client and server: what only shows when two of them act at once."""

from __future__ import annotations

import asyncio

from kvraft.client.errors import AuthError
from kvraft.embedded.node import Node


async def test_of_several_clients_one_adds_a_user() -> None:
    async with Node() as node, node.client() as client:
        adding = (client.auth.add_user("ann", f"password {n}") for n in range(4))
        outcomes = await asyncio.gather(*adding, return_exceptions=True)
        assert outcomes.count(None) == 1
        refused = [str(outcome) for outcome in outcomes if isinstance(outcome, AuthError)]
        assert refused == ["auth: User ann already exists."] * 3
