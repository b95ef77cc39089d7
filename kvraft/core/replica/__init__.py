"""One member without I/O: Raft core, store, and the client requests between them.

Start with `ready_loop` (the order of work) and `replica` (the member). Writes pass through
`proposals`, `forwarder` and `authorization`; quorum reads through `reads`; membership changes
through `changes` and `membership`. `log_time` is the clock of TTLs, `digests` the corruption check,
`v3_activation` decides when v3 begins, and `outcomes` has the values shared with the API.
"""
