"""etcd's v3 API on a member's or an observer's client port, over gRPC and the JSON gateway.

Start with `api`, which lists the methods and attaches them to the port. A `call` runs one method;
`grpc` and `gateway` are its two transports. The methods are in `kv` (keys and leases), `watch`,
`concurrency` (locks and elections), `auth` and `maintenance`. They reach the member through
`backend`, and the key space is `core.mvcc`. Nothing imports this package without `--enable-v3`.
"""
