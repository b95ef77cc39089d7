"""The bounds of the network daemon, each with the reason for its number."""

from __future__ import annotations
