"""Bounds of the tools of operators, each with the reason for its number."""

from __future__ import annotations
