"""`kvraft-flanneld`: an overlay network for containers on different hosts, like flanneld.

Start with `daemon`. It reads the `network_config`, takes one of the `leases`, and writes the
`subnet_file`. `routes` computes the kernel entries for all leases, and `kernel_sync` applies them
through `kernel`; `iptables` keeps the rules. `udp` forwards packets for the udp backend, and
`diagnostics` has `-status`, `-check` and `-cleanup`.
"""
