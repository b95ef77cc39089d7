"""etcd's v3 API on a member's or an observer's client port, over gRPC and the JSON gateway.

Start with `routes`, which lists the methods; `api` attaches them to the port. A `call` runs one
method; `grpc` and `gateway` are its two transports. The methods are in `kv` (keys and leases),
`watch`, `concurrency` (locks and elections), `auth`, `cluster` and `maintenance`; `administrators`
decides who may change the members. Reads need a `backend`, which observers have too; writes need a
`member_backend`. The key space is `core.mvcc`. Nothing imports this package without `--enable-v3`.
"""
