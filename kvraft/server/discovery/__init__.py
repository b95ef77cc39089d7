"""`kvraft-discovery`: a discovery service like discovery.etcd.io, for bootstrapping clusters.

Start reading at `service`, which creates tokens and forwards the requests of members to a
`backend`: any v2 server, or a member in this process (`embedded`). `routes` parses requests,
`listener` accepts connections, and `main` and `settings` make the command. The client side of the
protocol is in `kvraft.server.bootstrap`.
"""
