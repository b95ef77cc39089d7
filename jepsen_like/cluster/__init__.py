"""Real server processes and their clients; `check` judges all that they answered.

What the simulator cannot show: the event loop, threads, sockets and the kernel underneath, and
a process that ends between any two instructions. Runs are not repeatable step by step; the seed
repeats the choices of clients and faults only. Whole runs are in `campaign`.
"""
