"""The control experiment: the same workloads and faults on a real etcd and on kvraft.

A harness that finds nothing proves something only if it does find known anomalies. Local reads may
be stale on both servers. They are sent on purpose while a member is paused or partitioned: the
linearizability search must find them, and the checkers of the weaker guarantees must accept them.
"""
