"""What a member reports about itself. Nothing here changes its state.

Start with `diagnostics`, which assembles the reports from the Raft `status` and the counters in
`metrics` and `peer_stats`. `metric_families` names the counters for Prometheus, and `port` serves
`--listen-metrics-urls`. Client requests are counted where they are served, in `server.api`.
"""
