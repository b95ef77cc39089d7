"""`/health`, `/livez` and `/readyz`, with the parameters and check names of etcd 3.5.

Liveness depends on nothing but the event loop, since a restart brings back neither a quorum nor
disk space. Readiness has the conditions of `/health`, except for the NOSPACE alarm: clients must
still reach the member to delete keys.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from kvraft.lib.go.json_encoding import go_json
from kvraft.server.api.request_metrics import HttpMetrics
from kvraft.server.api.service import Service
from kvraft.server.http.exchange import Exchange
from kvraft.server.http.response import PLAIN_ERROR
from kvraft.server.http.router import Router, respond_plain_text

NO_SPACE: Final = "NOSPACE"  # in every `write_rejection_reason` that is about the quota
_GET: Final = (b"GET",)
_NEEDS_QUORUM: Final = "linearizable_read"

_Checks = Mapping[str, Callable[[], str]]
"""Functions that return the cause of a failure, or else "", by the name of their check."""

_LIVENESS: Final[_Checks] = {"serializable_read": str}  # passes if the process responds


def add_liveness_routes(router: Router[Any]) -> None:
    _add_checks(router, b"/livez", _LIVENESS, None)


def add_probe_routes(router: Router[Any], service: Service, metrics: HttpMetrics) -> None:
    router.add(b"/health", _GET, partial(_serve_health, service, metrics))
    add_liveness_routes(router)
    checks: _Checks = {
        "data_corruption": str,  # corrupt data stops the member
        **_LIVENESS,
        _NEEDS_QUORUM: str,
        "writable": partial(_rejection_reason, service, ignore_quota=True),
        "non_learner": lambda: "this member is a learner" if service.is_learner else "",
    }
    _add_checks(router, b"/readyz", checks, service)


def _add_checks(router: Router[Any], path: bytes, checks: _Checks, service: Service | None) -> None:
    router.add(path, _GET, partial(_serve_checks, checks, service))
    for name, check in checks.items():
        handler = partial(_serve_checks, {name: check}, service)
        router.add(b"%b/%b" % (path, name.encode()), _GET, handler)


def _serve_checks(checks: _Checks, service: Service | None, exchange: Exchange) -> None:
    excluded = _values(exchange, b"exclude")
    causes = {name: check() for name, check in checks.items() if name not in excluded}

    def respond(is_current: bool) -> None:
        if not is_current:
            causes[_NEEDS_QUORUM] = "not in contact with a quorum"
        lines = "".join(
            f"[-]{name} failed: {cause}\n" if cause else f"[+]{name} ok\n"
            for name, cause in causes.items()
        ).encode()
        if any(causes.values()):
            exchange.respond(503, PLAIN_ERROR, lines + b"\n")
        else:
            respond_plain_text(
                exchange, (lines if _values(exchange, b"verbose") else b"") + b"ok\n"
            )

    if service is not None and _NEEDS_QUORUM in causes:
        service.confirm_quorum(respond)
    else:
        respond(True)


def _serve_health(service: Service, metrics: HttpMetrics, exchange: Exchange) -> None:
    cause = _rejection_reason(service, ignore_quota=NO_SPACE in _values(exchange, b"exclude"))

    def respond(is_healthy: bool) -> None:
        metrics.health[is_healthy] += 1
        if is_healthy:
            respond_plain_text(exchange, b'{"health": "true"}')
        else:
            reason = b', "reason": %b' % go_json(cause) if cause else b""
            exchange.respond(503, PLAIN_ERROR, b'{"health": "false"%b}\n' % reason)

    if cause or "true" in _values(exchange, b"serializable"):
        respond(not cause)
    else:
        service.confirm_quorum(respond)


def _rejection_reason(service: Service, *, ignore_quota: bool) -> str:
    reason = service.write_rejection_reason
    return "" if ignore_quota and NO_SPACE in reason else reason


def _values(exchange: Exchange, name: bytes) -> list[str]:
    """Return the values of a query parameter; none that matters here needs percent-encoding."""
    pairs = (part.partition(b"=") for part in exchange.query.split(b"&"))
    return [value.decode("latin-1") for key, _, value in pairs if key == name]
