"""`kvraft lab`: simulates the hosts of a CoreOS guide on one machine.

Start with `main`, the command. It sends requests (`control`) to the `supervisor`, which runs the
hosts of a `plan` in their `isolation`. `boot` and `disk` start a host. `programs` installs its
commands, among them the stand-ins `systemctl`, `journalctl`, `docker` and `ssh`.
`port_forward` serves those clients from outside that `user_gate` admits.
"""
