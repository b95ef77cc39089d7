"""Bounds of a cloud-config, each with the reason for its number."""

from __future__ import annotations
