"""Health check for the member in this container: exits with status 0 if it is healthy.

Uses the first URL in `ETCD_LISTEN_CLIENT_URLS`, or `HEALTHCHECK_URL` if that is set; for https
`HEALTHCHECK_CA`, `HEALTHCHECK_CERT` and `HEALTHCHECK_KEY` name files. A proxy forwards the
request. The script uses only the standard library, because kvraft itself may be broken.
"""

from __future__ import annotations

import json
import os
import ssl
import sys
import urllib.request
from collections.abc import Mapping
from typing import Final

TIMEOUT_S: Final = 4.0
_WILDCARDS: Final = ("://0.0.0.0:", "://[::]:", "://:")


def url_of(environ: Mapping[str, str]) -> str:
    """Return the URL of the health endpoint."""
    url = environ.get("HEALTHCHECK_URL", "")
    if not url:
        url = environ.get("ETCD_LISTEN_CLIENT_URLS", "http://localhost:2379").split(",")[0].strip()
        for wildcard in _WILDCARDS:
            url = url.replace(wildcard, "://127.0.0.1:", 1)
    return url.rstrip("/") + "/health"


def context_of(environ: Mapping[str, str]) -> ssl.SSLContext:
    """Return a TLS context with the configured CA and client certificate."""
    context = ssl.create_default_context(cafile=environ.get("HEALTHCHECK_CA"))
    # As in etcd: a CA needs no keyUsage, and the server's own certificate can be the trust anchor.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if certificate := environ.get("HEALTHCHECK_CERT"):
        context.load_cert_chain(certificate, environ.get("HEALTHCHECK_KEY"))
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
        if is_healthy(os.environ):
            return 0
        print("unhealthy")
    except (OSError, ValueError, LookupError, TypeError) as error:
        print(error)
    return 1


if __name__ == "__main__":
    sys.exit(main())
