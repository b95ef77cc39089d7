"""Runs a fleet's units where there is no systemd: one small process looks after each of them."""
