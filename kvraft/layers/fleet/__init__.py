"""CoreOS's fleet: schedules systemd units across machines, with the store as its only database.

Start with `daemon`, which assembles one machine; `main` is `kvraft-fleetd`, `ctl` is fleetctl.

* `model`, `unit_file`, `names`, `requirements`, `start_job`: the values that all parts share
* `records`, `registry`, `registry_view`, `registry_cache`: the store's keys, written and watched
* `engine` assigns units to machines, as the pure `scheduler` and `constraints` decide
* `agent` runs the assigned units, as the pure `reconciler` decides; `state_reporter` publishes them
* `backend` is the interface for running units, `systemd` and `process` implement it
* `api`: the HTTP API
"""
