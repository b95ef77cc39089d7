"""HTTP/1.1 building blocks for all of kvraft's clients and servers.

Clients: start with `message` (parser, errors), then `pool` and `client_connection` (asyncio) or
`blocking`; `lanes` queues a pool's requests, and `redirect` resolves Location headers.
Servers: `guards` (Host and Origin checks), `slots` (connection limit, deadlines), and
`aiohttp_guard`, which applies both to an aiohttp server.
"""
