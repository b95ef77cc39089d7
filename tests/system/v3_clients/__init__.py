"""Real v3 clients against real members. `make v3-clients` installs the clients and runs these.

If a test fails, `make v3-clients V3_SERVER=etcd` shows whether it also fails on etcd 3.5.
"""
