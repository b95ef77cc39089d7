"""Commands for operators: `kvraft backup`, `verify`, `restore`, `log` and others.

Start with `commands`, `backup_command`, `force_command` and `undo_commands`, which parse the flags;
`cli` and `member_files` have what they share.

`download` fetches a backup from a running member, `new_cluster` restores one, and
`etcd_import` reads etcd's directory or snapshot in its place. `etcd_export` writes a backup in
etcd's format. `check` validates a configuration without starting a member. To undo a mistake,
`retained_log` replays an earlier moment, `changes` lists what happened, and `key_copy` writes keys
back.
"""
