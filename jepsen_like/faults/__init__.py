"""The faults that are injected into real members (Jepsen's nemeses), one module per kind.

Start with `fault.py`: the `Fault` type, its context, and the rows of the fault matrix. Each kind of
fault ends with a table `FAULTS`, which `registry.py` collects. `steps.py` has the shared steps.
"""
