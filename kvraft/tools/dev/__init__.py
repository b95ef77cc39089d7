"""`kvraft dev`: a development cluster in one process.

Start with `main.py`, which starts the cluster that `settings.py` describes. `console.py` has the
commands, `frontends.py` reads them from a terminal or a pipe, and `terminal.py` edits the line.
"""
