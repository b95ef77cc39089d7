"""Sets up a host from a cloud-config, as coreos-cloudinit did it.

`document` reads YAML with its lines, `schema` has the keys, `validator` finds mistakes,
`cloudconfig` and `ignition` make the steps of a plan, and only `executor` changes the host.
"""
