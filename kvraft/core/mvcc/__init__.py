"""The key space of the v3 API: multi-version, separate from the v2 tree, and without I/O.

Start with `store` (the state machine that the log drives). It applies the requests of `messages`
through `transaction` to a `keyspace`, which keeps every revision in an `index` by key and in a
history. `validation` rejects malformed requests before they reach the log. `leases` has the lease
clock, and `snapshot` saves and restores it all. `watch` has the watchers: it finds those of a key
with `intervals`, and reads their `events` from the history.
`auth` has the users, roles and tokens, and `authorization` the permissions that each request needs.

Work that grows with the data is a generator that yields after each slice (see `slices`).
Nothing imports this package until a cluster enables v3.
"""
