"""Bounds of the program, each with the reason for its number."""

from __future__ import annotations
