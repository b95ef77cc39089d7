"""The backend for machines without systemd: one small process, the runner, supervises each unit.

Start with `backend`. It translates a unit file (`service`, `directives`, `values`, `mounts`,
`command_line`) into a `plan`, stores that in the `unit_directory`, and spawns a `runner` (`jobs`).
The runner's loop is `run`, its state machine `lifecycle`. `children` and `execution` start the
unit's processes, and `journal` keeps their output.
"""
