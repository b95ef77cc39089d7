"""The soak: untidy clients must not hang, starve or bloat a server.

Start with `command.py`, which runs the rounds. `operations.py` lists what clients request, and
`clients.py` how they behave, on the connections of `wire.py`. `well_behaved.py` is the client that
must not notice them. `servers.py` has the processes, and `usage.py` checks their resources.
"""
