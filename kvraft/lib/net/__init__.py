"""From a URL to a connection, for all clients.

`urls` and `addresses` parse URLs. `sockets` (asyncio) and `blocking` connect to the first address
of a host that accepts, with `dns_cache` and `lookup` as their resolvers. `srv` looks up SRV
records, `tls` makes TLS contexts, `trust` closes the connections of a dropped CA, and `x509`
creates certificates. Start at `sockets`.
"""
