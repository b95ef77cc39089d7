"""Health check for the member in this container: exits with status 0 if it is healthy.

The URL and the TLS files come from the member's flags and `ETCD_*` variables, unless
`HEALTHCHECK_URL`, `HEALTHCHECK_CA`, `HEALTHCHECK_CERT` and `HEALTHCHECK_KEY` override them. A proxy
forwards the request. The script uses only the standard library, because kvraft may be broken.
"""

import json
import os
import ssl
import sys
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

TIMEOUT_S: Final = 4.0
PROC: Final = Path("/proc")
_WILDCARDS: Final = ("://0.0.0.0:", "://[::]:", "://:")


def command_line(pid: str = "1") -> list[str]:
    """Return the member's arguments.

    The container's first process is the member, an init process with the same arguments, or
    `sh -c`, whose child has the expanded arguments.
    """
    arguments = os.fsdecode((PROC / pid / "cmdline").read_bytes()).split("\0")
    if any(Path(argument).name in ("sh", "bash") for argument in arguments[:4]):
        with suppress(OSError, IndexError):  # the child has not started, or has exited
            return command_line((PROC / pid / "task" / pid / "children").read_text().split()[0])
    return arguments


def variables_of(arguments: Sequence[str]) -> dict[str, str]:
    """Return the `ETCD_*` variables that are equivalent to the flags in a command line."""
    variables = {}
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=True):
        if argument.startswith("-"):
            name, equals, value = argument.lstrip("-").partition("=")
            variables["ETCD_" + name.upper().replace("-", "_")] = value if equals else following
    return variables


def url_of(environ: Mapping[str, str]) -> str:
    """Return the URL of the health endpoint."""
    url = environ.get("HEALTHCHECK_URL", "")
    if not url:
        urls = environ.get("ETCD_LISTEN_METRICS_URLS") or environ.get("ETCD_LISTEN_CLIENT_URLS")
        url = (urls or "http://localhost:2379").split(",")[0].strip()
        for wildcard in _WILDCARDS:
            url = url.replace(wildcard, "://127.0.0.1:", 1)
    return url.rstrip("/") + "/health"


def context_of(environ: Mapping[str, str]) -> ssl.SSLContext:
    """Return a TLS context; by default it trusts and presents the member's own certificate."""
    ca, own = environ.get("HEALTHCHECK_CA"), environ.get("ETCD_CERT_FILE")
    context = ssl.create_default_context(cafile=ca or own)
    # The certificate itself identifies the member, and it rarely names the loopback address.
    context.check_hostname = bool(ca or not own)
    # As in etcd: a CA needs no keyUsage, and the server's own certificate can be the trust anchor.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if certificate := environ.get("HEALTHCHECK_CERT"):
        context.load_cert_chain(certificate, environ.get("HEALTHCHECK_KEY"))
    elif own:
        context.load_cert_chain(own, environ.get("ETCD_KEY_FILE"))
    return context


def is_healthy(environ: Mapping[str, str]) -> bool:
    """Query the endpoint. Raises OSError or ValueError without a valid response."""
    url = url_of(environ)
    context = context_of(environ) if url.startswith("https:") else None
    # Docker passes http_proxy to containers, and a proxy cannot reach this container's loopback.
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    )
    with opener.open(url, timeout=TIMEOUT_S) as response:
        return str(json.load(response)["health"]).lower() == "true"


def main() -> int:
    """Return the exit status, and print any error for `docker inspect`."""
    try:
        if is_healthy(os.environ | variables_of(command_line())):
            return 0
        print("unhealthy")
    except urllib.error.HTTPError as response:
        with response:
            print(response)
    except (OSError, ValueError, LookupError, TypeError) as error:
        print(error)
    return 1


if __name__ == "__main__":
    sys.exit(main())
