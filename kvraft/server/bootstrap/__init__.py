"""Starts a member: settings, data directory, the other members, discovery."""
