"""Workloads: what clients do while faults are injected, and the invariants that must hold.

Start with `workload.py` (the interface) and `load.py` (the table of workloads). `clients.py` and
`watch_client.py` record every request into one history for `check`. Each other module is one
workload; its docstring states what it checks beyond that. `fanout/` has a cheaper watch client for
tens of thousands of watchers, and `consumers.py` tests the client library's own watch.
"""
