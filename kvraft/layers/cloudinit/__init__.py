"""`kvraft-cloudinit`: configures a host from a cloud-config, like coreos-cloudinit.

Start with `main`. `document` parses YAML with line numbers, `schema` lists the keys, and
`validator` finds errors. `cloud_config` and `ignition` produce the steps of a `plan`, and only
`executor` changes the host.
"""
