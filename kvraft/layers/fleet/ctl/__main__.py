"""`python -m kvraft.layers.fleet.ctl` is kvraft-fleetctl."""

from kvraft.layers.fleet.ctl.main import main

main()
