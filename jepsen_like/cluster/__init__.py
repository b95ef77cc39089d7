"""Real server processes, with their network, disks and clocks.

They show what the simulator cannot: the event loop, threads, sockets, the kernel, and a process
that dies between any two instructions. A seed repeats only the choices of clients and faults.

`members.py` starts servers, also for tests and benchmarks. `process_cluster.py` adds what faults
need, as chosen by `config.py`. `connection.py` is the harness's own HTTP client, which shares no
code with the product on purpose. Complete runs are in `campaign`.
"""
