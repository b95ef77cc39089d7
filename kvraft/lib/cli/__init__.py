"""What the command line programs, kvraftctl and fleetctl, have in common.

Start at `flags`: command tables and flag parsing. `process` runs a program and exits, `errors` has
its failures and exit codes, and `sanitize` and `completion` serve terminals and shells. `http`,
`url` and `tls` are a blocking HTTP client with Go's error messages. All of it loads quickly.
"""
