"""Members inside the caller's process: with or without sockets, on disk or in memory.

Start with `node.py`. A `Node` opens its data (`startup.py`) and runs the server's `RunningMember`.
`keys.py`, `watch.py` and `values.py` give it the methods of a client without HTTP, and
`memory_client.py` connects a real client without sockets. `cluster.py` runs several nodes, and
`sync.py` wraps both for code without an event loop.
"""
