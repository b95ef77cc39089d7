"""The stream of committed entries from a source, a member or an observer, to its observers.

Start with `feeds`, which decides what a source sends. `protocol` has the notices and the log
checksum, `tree` the reports of observers, and `reads` their requests for a read index. These do no
I/O; the simulator runs them. `connection` attaches a feed to a socket. The receiving side is
`server.observer`.
"""
