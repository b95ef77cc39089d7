"""Bounds of a YAML document. The number of its values is limited by the callers."""

from __future__ import annotations
