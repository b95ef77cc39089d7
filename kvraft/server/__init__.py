"""Runs the deterministic core on an event loop, a disk and a network.

Start with `running_member.py`, which assembles a member for the `kvraft` command (`lifecycle.py`)
and for `kvraft.Node`. `member.py` connects the ports to `driver.py`, which runs the replica. The
other modules here provide its snapshot transfers, status, metrics, backups and periodic checks.

`http` is the HTTP server, `api` the v2 API and `webui` the web UI on it. `transport` connects
members, and `bootstrap` opens or creates their data. `proxy`, `observer` and `discovery` are the
servers that are not members.
"""
