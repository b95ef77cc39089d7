"""The commands of kvraft-fleetctl; `kvraft.layers.fleet.ctl.table` names them."""
