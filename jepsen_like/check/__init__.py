"""The checkers: could a correct server have produced the history that the clients recorded?

Start with `history.py` (the data) and `checkers.py`, which runs all checkers on a history from real
processes. `explain.py` finds the order of changes, and `replay.py` applies it to `model.py`. The
simulator knows the order from `committed_log.py` instead. Responses, watches and TTLs are compared
with the model in both cases. `result.py` has the result type of every check in the harness.
"""
