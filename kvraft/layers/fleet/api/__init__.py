"""fleetd's HTTP API: the original one, plus kvraft's extensions under `/kvraft/v1`.

Start with `resources`, which maps requests to responses without I/O; `documents` and `discovery`
are its JSON formats. `application` serves it with aiohttp, on the listeners of `sockets`.
"""
