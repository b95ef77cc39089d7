"""These tests drive the server through the v2 API of a fake member."""

from tests.server.api.conftest import client, wire

__all__ = ["client", "wire"]
