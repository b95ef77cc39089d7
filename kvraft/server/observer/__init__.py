"""Observers: non-voting copies of the store that serve reads and watches, and forward the rest.

An observer follows a source, which is a member or another observer. Start with `server.py`.

* The observer's side: `search` picks a source, `follower` connects to it, and `replica` applies
  what it sends. `service` serves clients from that copy, and `upstream` forwards to members.
  With `--enable-v3`, `v3` does both for that API, and `reads` makes reads linearizable.
* The source's side: `peer_port` accepts observers, and `feeds` decides what to send them.
* Both sides: `protocol` has notices and the log checksum, `tree` the reports of observers.

`feeds`, `protocol`, `reads`, `replica`, `search` and `tree` do no I/O; the simulator runs them.
"""
