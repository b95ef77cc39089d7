"""`kvraft-fleetctl`, the command line client of a fleet.

Start with `table`, which lists the commands; `main` dispatches to their code in `commands`. They
use the `driver` interface, which `api_driver` and `store_driver` implement and `connect` selects.
`polling` waits for units, `submission` reads unit files; `unit_output`, `ssh` and `tunnel` reach
other machines.
"""
