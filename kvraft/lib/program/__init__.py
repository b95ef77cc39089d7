"""The process infrastructure that servers and daemons share.

Start with `daemon`, which runs a server until a signal stops it. `flags` reads settings, `logs`
formats the log, `process` sets up and exits the process, and `notify` reports to systemd.
`supervisor` and `process_tree` run a child command and stop all its descendants.
"""
