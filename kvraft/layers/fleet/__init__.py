"""A scheduler of systemd units over many machines, whose only database is the store."""
