"""General-purpose code that knows nothing about the store.

`http` and `net` are the HTTP and network layers, `cli` and `program` the frames of commands and of
daemons, and `go` the Go formats that etcd and CoreOS's tools expose. A member does all disk I/O
through `files` and reads time through `clock`, so that tests can replace both. `atomic_file` and
`output_file` write the files of commands; `quoting` makes untrusted text safe to print.
"""
