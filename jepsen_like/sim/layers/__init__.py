"""Fleet, flannel, confd and locks of the client library under faults, in virtual time.

The programs of such a layer are the production code. What they act on is a fake that outlives them,
as containers and files outlive a daemon. One seed decides what fails and when, and repeats it step
for step.

The store is a fake without members, `kvraft.testing.fakekeys`: `jepsen_like.sim` tests members that
fail, and all that a client sees of it are outages, late answers and unknown outcomes, which are
chosen at random here. Measured: a minute of processor time lives through 5 hours of a fleet on this
store, and through 45 minutes of three simulated members alone.
"""
