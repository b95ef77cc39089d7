"""Exhaustive storage tests: every corruption and every power cut on a small log, in memory.

Start with `history.py`: short sequences of storage operations, and a model of what must be durable.
`corruption.py` and `cuts.py` generate the cases; `crash_states.py` enumerates what a power cut can
leave.
"""
