"""An HTTP/1.x server that behaves like Go's, and knows nothing about what it serves.

`listener` accepts sockets and does TLS. `port` holds what connections share. `connection` parses
and orders requests, `router` finds their handlers, and `exchange` writes the responses.
Start reading at `port.py`. There are two extension points:

* Routes: `Router.add`. A member adds its routes in `api.client_port.ClientPort.__init__`.
* Protocols: `Port.connection` creates the protocol of every accepted connection, after the TLS
  handshake. A choice by ALPN or by the first bytes belongs there.
"""
