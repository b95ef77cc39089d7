"""Everything between a member's command line and its first Raft tick.

`settings` parses the configuration, with `server_flags`, `etcd3_flags` and `config_file`;
`sizing` fits its defaults to the memory limit; `addresses`, `optional_ports` and `certificates`
prepare the ports; `process_kind` inspects the data directory.
Then read `initial_state`, which picks one path:

* restart from the log (`replica_builder`, `force_new_cluster`; offline tools use `replay`),
* bootstrap a new cluster (`initial_members`, with `discovery` or `srv`), or
* join a running cluster (`running_cluster`, and `admission` for `--join`).

`rendezvous` chooses between the last two for `--join` with `--initial-cluster`.
"""
