"""The etcd v2 API, served by `kvraft.server.http` over the `Service` protocol (`service`).

Start reading at `client_port`, which adds all routes: `keys_route`, `auth`, `members`,
`status_routes` and `backup`. A request on keys passes through `params` (parsing) and `access`
(authorization) to `keys` (the operation). `member_connection` turns the result into a response, and
has the fast path that skips the router; `streams` writes watches and long listings.
`auth_store` and `password` manage users and roles; `errors` has the error codes.
"""
