"""Observers: non-voting copies of the store that serve reads and watches, and forward the rest.

An observer follows a source, which is a member or another observer. Start with `server.py`.

`search` picks a source, `follower` connects to it, and `replica` applies what it sends. `service`
serves clients from that copy, and `upstream` forwards to members. With `--enable-v3`,
`v3_backend` and `v3` do the same for that API. `peer_port` accepts further observers. The protocol
and the source's side are in `server.feed`.

`replica` and `search` do no I/O; the simulator runs them.
"""
