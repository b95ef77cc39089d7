"""Benchmarks, most of them against a real etcd: `python -m benchmarks NAME [options]`.

Start with `runner.py`: servers, rounds, medians and tables. `__main__.py` lists the benchmarks and
has the argument parser. Each benchmark is a module with `OPTIONS` and `run(options, servers)`.
`load.py` and `connections.py` generate the load. `firstwrite.py` is a command of its own, since it
runs in the private networks of `network.py`.
"""
