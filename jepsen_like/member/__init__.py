"""A real member under the harness: the production code with failpoints and a lossy disk.

`__main__.py` assembles it, on the disk of `sim/lossy_files.py`. Faults reach it through the socket
of `control.py`. `wrapped_calls.py` and `file_failpoints.py` say where the failpoints are.
"""
