"""Bounds of the template language, each with the reason for its number."""

from __future__ import annotations
