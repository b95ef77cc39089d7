"""Runs the deterministic core on an event loop, a disk and a network.

Start with `running_member`, then read `runtime`. Each part imports only those listed below it; a
contract in setup.cfg enforces this order.

* `discovery`: the discovery service, a program of its own that can contain a member.
* `lifecycle`: the process of the `kvraft` command, which runs one of the next three.
* `observer`: a non-voting copy of the store, which forwards writes as a proxy does.
* `proxy`: forwards requests to members.
* `running_member`: assembles a member, for `lifecycle` and for `kvraft.Node`.
* `webui`: the web UI.
* `v3`: the v3 API, over gRPC and the JSON gateway.
* `runtime`: runs the replica of a member, with its disk and its peers.
* `monitoring`: status and metrics.
* `feed`: sends committed entries to observers.
* `bootstrap`: reads the settings, finds the cluster, and opens or creates the data directory.
* `api`: the client port, with the v2 API.
* `http`: the HTTP/1.1 and HTTP/2 server, which knows nothing about keys.
* `transport`: the connections between members, and TLS.
"""
