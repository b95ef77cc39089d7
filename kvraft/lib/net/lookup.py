"""Looks up a host name with a timeout, for `http/blocking.py`; the error messages are Go's."""

import socket
import threading
from typing import Any

RESOLVER_FILE = "/etc/resolv.conf"

type Addresses = list[tuple[Any, Any, int, str, Any]]


def is_no_such_host(error: BaseException | None) -> bool:
    """Whether a lookup failed because the name has no address, not because the resolver failed."""
    codes = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))
    return isinstance(error, socket.gaierror) and error.errno in codes


def look_up(host: str, port: int, timeout_s: float | None) -> Addresses:
    """Call getaddrinfo with a timeout. Raises TimeoutError, or LookupError with the reason.

    The system's resolver cannot be interrupted, so it runs in a thread that a timeout abandons.
    """
    found: list[Addresses | OSError] = []

    def resolve() -> None:
        try:
            found.append(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except (OSError, UnicodeError) as error:
            found.append(error if isinstance(error, OSError) else OSError(str(error)))

    thread = threading.Thread(target=resolve, daemon=True)
    thread.start()
    thread.join(timeout_s)
    if not found:
        raise TimeoutError
    result = found[0]
    if isinstance(result, OSError):
        name_server = first_name_server()
        where = f" on {name_server}:53" if name_server else ""
        why = "server misbehaving" if result.errno == socket.EAI_AGAIN else "no such host"
        raise LookupError(f"lookup {host}{where}: {why}") from result
    return result


def first_name_server(path: str = RESOLVER_FILE) -> str:
    """The name server that the system queries first; empty if none is configured."""
    try:
        with open(path, encoding="utf-8", errors="replace") as lines:
            for line in lines:
                words = line.split()
                if len(words) > 1 and words[0] == "nameserver":
                    return words[1]
    except OSError:
        pass
    return ""
