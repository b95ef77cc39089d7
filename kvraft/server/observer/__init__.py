"""Observers, which hold copies of the keys: how they are fed, and how they follow."""
