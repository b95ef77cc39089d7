"""Subcommands of `kvraft` for operators and for experiments. They may import every other package.

* `admin`: inspects and repairs data directories and backups
* `dev`: a local cluster with an interactive prompt
* `init`: the certificates and settings of a secure cluster
* `lab`: the hosts of a CoreOS guide, simulated on one machine

`kvraft/main.py` selects the subcommand.
"""
