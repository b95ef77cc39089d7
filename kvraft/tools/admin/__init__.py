"""Commands for operators: `kvraft backup`, `verify`, `restore` and `--check`.

Start with `commands`, which has the first three; `download` fetches a backup from a running member,
`new_cluster` restores one, and `etcd_import` reads etcd's directory or snapshot in its place.
`etcd_export` writes a backup in etcd's format. `check` validates a configuration without starting a
member.
"""
