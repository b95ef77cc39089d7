"""The deterministic core: everything a member decides, without threads, sockets or an event loop.

Clock, randomness and disk are passed in, so the same inputs give the same outputs. The server runs
this code on a real loop and disk; the simulator runs the same code in virtual time under faults.

    raft     consensus: elections, replication, ReadIndex   storage  write-ahead log and snapshots
    store    the v2 key space, watches and TTLs             auth     users, roles and permissions
    replica  one member, built from the four above

Start with `replica/ready_loop.py`, which defines the order send, persist, apply, respond.
"""
