"""Runs the units of a machine on its systemd."""
