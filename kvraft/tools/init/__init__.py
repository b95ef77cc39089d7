"""`kvraft init`: writes the certificates and settings of a secure cluster into a directory.

Start with `plan`, which decides what to write. `cluster` is the state between runs, `contents` has
the text of the settings files and scripts, and `report` that of the output. `validation` checks the
settings. `main` parses the flags and does the I/O. `alerts.yml` links to the rules in `packaging`.
"""
