"""Fleet, flannel, confd and the client's locks and queues under faults, in virtual time.

The daemons are production code. They act on fakes that outlive them, as containers and files
outlive a daemon. One seed decides what fails and when. Start with `command.py` and `run.py`.

The store is the fake of `kvraft.testing`, without members: `jepsen_like.sim` tests member failures,
and a client sees these only as outages, late responses and unknown outcomes, which are injected
directly here. One minute of CPU time simulates 5 hours of a fleet on this store, but only 45
minutes of three simulated members alone.

The exception is `auth.py`, which runs whole members and observers on the hosts of `hosts.py`.
"""
