"""The peer transport: streams of msgpack frames between members.

Start with `hub`, which has the `PeerLinks` interface and keeps one outgoing `peer` connection per
member; `listener` accepts the incoming ones. A connection begins with the `handshake`, which
chooses one of the `protocols`, and then carries the records of `codec`. `snapshot` transfers
snapshots, `tls` loads and renews certificates, and `memory` implements the same interface within
one process.
"""
