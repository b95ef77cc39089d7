"""Deterministic simulation: a whole cluster in one thread, where one seed decides everything.

The production core runs inside: Raft, storage, store and replica. Only the edges are simulated:
`net` (peer connections), `disk` (file system), `world` (time and clocks) and `workload` (clients).
The same seed gives the same run in any process, so a seed reproduces a failure.

Start with `run.py`, then `member.py`. `config` draws the settings; `nemesis` and `faults` inject
faults; `replay` and `shrink` help with a failure. `v3_workload` adds v3 clients. `layers` simulates
fleet, flannel, confd and locks; `storage` tests a small log against every corruption and power cut.
"""
