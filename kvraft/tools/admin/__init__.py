"""Commands for operators: `kvraft backup`, `verify`, `restore` and `--check`.

Start with `commands`, which has the first three; `download` fetches a backup from a running member,
and `new_cluster` restores one. `check` validates a configuration without starting a member.
"""
