"""The workload of `fanout`: very many watchers on observers, each owed every event once.

`load.py` writes and checks; the watchers live in processes of `holder.py`.
"""
