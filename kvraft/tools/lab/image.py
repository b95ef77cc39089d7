"""Stands in for the process of an image: serves the image's name over HTTP.

python -m kvraft.tools.lab.image IMAGE CONTAINER PORT...
"""

import asyncio
import socket
import sys
from functools import partial


async def _respond(text: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        await reader.readuntil(b"\r\n\r\n")
        headers = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n"
        writer.write(b"%bContent-Length: %d\r\n\r\n%b" % (headers, len(text), text))
        await writer.drain()
    except OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError:
        pass  # the client does not speak HTTP
    finally:
        writer.close()


async def _serve(image: str, container: str, ports: list[str]) -> None:
    text = f"{image} ({container}) on {socket.gethostname()}\n".encode()
    for port in ports:
        await asyncio.start_server(partial(_respond, text), port=int(port))
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1], sys.argv[2], sys.argv[3:]))
