"""An HTTP server that behaves like Go's, and knows nothing about what it serves.

`listener` accepts sockets and does TLS. `port` holds what connections share, and `buffers` counts
their memory. `connection` parses and orders requests, `router` finds their handlers, and `exchange`
writes the responses.
Start reading at `port.py`. There are two extension points:

* Routes: `Router.add`. A member adds its routes in `api.client_port.ClientPort.__init__`.
* gRPC: `Port.open_call`. A connection that begins with the preface of HTTP/2 is handed to `http2`
  (streams), which uses `http2_frames`, `http2_flow` (flow control) and `header_blocks` (HPACK);
  they are loaded on first use. After `Port.serve_routes_over_http2`, `http2_request` passes its
  other requests to the routes.
"""
