"""One member without I/O: Raft core, store, and the client requests between them.

Start with `ready_loop` (the order of work) and `replica` (the member). Writes pass through
`proposals`, `forwarder` and `authorization`; quorum reads through `reads`; membership changes
through `reconfiguration`, `changes` and `membership`. `retention` schedules snapshots and compacts
the log. `appender` appends writes and a leader's own entries, with `log_time` (the clock of TTLs),
`clock_offsets` (their dates), `quota` and `v3_activation`. `digests` is the corruption check,
`renewals` and `lessor` renew v3 leases, `machine_wait` holds commands back for snapshots, and
`outcomes` has the API's shared values.
"""
