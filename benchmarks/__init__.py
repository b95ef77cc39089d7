"""Benchmarks, most of them against a real etcd: `python -m benchmarks NAME [options]`.

Start with `runner.py`: servers, rounds, medians and tables. `__main__.py` lists the benchmarks and
has the argument parser. Each benchmark is a module with `OPTIONS` and `run(options, servers)`.
`workloads.py` is the default one. `load.py`, `connections.py` and the `*_client.py` modules
generate the load.
"""
