"""Bounds of any long-running program, each with the reason for its number."""

from __future__ import annotations
