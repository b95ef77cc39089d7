"""Proxy mode: a process that is not a member, and forwards client requests to the members.

Start reading at `main`, which runs the proxy and refreshes the member list. `reverse` routes the
requests, `forwarder` sends one to the endpoints that `director` chooses, and `health` probes
endpoints that keep requests waiting. `relay` passes gRPC connections on, and `relayed_calls` the
calls of a TLS connection. `open_body` forwards the streams of the JSON gateway. An observer
(`kvraft.server.observer`) extends the proxy.
"""
