"""Resolves etcdctl's flags and environment variables to endpoints, TLS files and credentials.

`kvraftctl` and `kvraft backup` parse their command lines differently, but both resolve them here.
A flag overrides its variables, and etcdctl 2's name overrides etcdctl 3's; but see `PRECEDENCE`.
Every `kvraftctl` command loads this module, so it imports as little as possible.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kvraft.client.codec import without_downgrades
lazy from kvraft.lib.cli.url import is_https
lazy from kvraft.lib.net import srv

DEFAULT_ENDPOINTS: Final = "http://127.0.0.1:2379,http://127.0.0.1:4001"
# Pairs of flag and environment variable, newest spelling first; the first non-empty one wins.
PRECEDENCE: Final = (
    ("endpoints", "ETCDCTL_ENDPOINTS"),
    ("endpoint", "ETCDCTL_ENDPOINT"),
    ("peers", "ETCDCTL_PEERS"),
)
_V3_TLS_VARIABLES: Final = {"ca": "ETCDCTL_CACERT", "cert": "ETCDCTL_CERT", "key": "ETCDCTL_KEY"}


type FlagValue = Callable[[str], str]
"""Returns the value of a flag, given its long name; empty if the flag is not set."""


def endpoints(flag: FlagValue, environ: Mapping[str, str]) -> tuple[str, list[str]]:
    """Return the flag or variable that names the endpoints, and their unvalidated URLs.

    Raises LookupError if a discovery domain cannot be resolved.
    """
    domain = flag("discovery-srv") or environ.get("ETCDCTL_DISCOVERY_SRV", "")
    if domain and (urls := look_up_service(domain)):
        # If the domain offers both schemes, never send a password in clear text.
        has_user = user(flag, environ)
        return "--discovery-srv", without_downgrades(urls, urls) if has_user else urls
    for name, variable in PRECEDENCE:
        for origin, text in ((f"--{name}", flag(name)), (variable, environ.get(variable))):
            if text:
                return origin, text.split(",")
    return "--endpoints", DEFAULT_ENDPOINTS.split(",")


def tls_files(flag: FlagValue, environ: Mapping[str, str]) -> list[str]:
    """Return the paths of the CA bundle, the certificate and the key; empty where none is set."""
    return [
        flag(f"{name}-file") or environ.get(f"ETCDCTL_{name.upper()}_FILE") or environ.get(v3, "")
        for name, v3 in _V3_TLS_VARIABLES.items()
    ]


def for_endpoints(environ: Mapping[str, str], urls: Sequence[str]) -> Mapping[str, str]:
    """Drop etcdctl 3's TLS variables unless a URL is https: they may be another cluster's."""
    if any(map(is_https, urls)):
        return environ
    return {name: text for name, text in environ.items() if name not in _V3_TLS_VARIABLES.values()}


def is_downgrade_from_variables(environ: Mapping[str, str], urls: Sequence[str]) -> bool:
    """Whether a URL lacks TLS although the variables' cluster has it, and so is another one's."""
    own = ",".join(environ.get(variable, "") for _, variable in PRECEDENCE)
    return any(map(is_https, own.split(","))) and not all(map(is_https, urls))


def user(flag: FlagValue, environ: Mapping[str, str]) -> str:
    """Return `name:password`, only the name if no password is set, or nothing."""
    from_variable = environ.get("ETCDCTL_USERNAME") or environ.get("ETCDCTL_USER", "")
    given, password = flag("username") or from_variable, environ.get("ETCDCTL_PASSWORD")
    # The password of the variables' user is never sent for another user.
    if given and password and ":" not in given and from_variable in ("", given):
        return f"{given}:{password}"
    return given


def parse_variable[T](
    environ: Mapping[str, str], name: str, parse: Callable[[str], T], warn: Callable[[str], None]
) -> T | None:
    """Return a variable's parsed value, or None if it is unset or invalid.

    An invalid value is no error: etcdctl ignores it, so working environments contain such values.
    """
    if text := environ.get(name):
        try:
            return parse(text)
        except ValueError:
            warn(f"warning: ignoring {name}: invalid value {text!r}")
    return None


def look_up_service(domain: str) -> list[str]:
    """Return the client URLs in a domain's SRV records, https first; possibly none.

    Raises LookupError if neither kind of record can be resolved.
    """
    urls: list[str] = []
    errors: list[str] = []
    for service, scheme in (("etcd-client-ssl", "https"), ("etcd-client", "http")):
        try:
            found = srv.look_up(f"_{service}._tcp.{domain}")
        except LookupError as error:
            errors.append(str(error.args[0]))
            continue
        urls += [f"{scheme}://{each.host}:{each.port}" for each in found]
    if len(errors) > 1:
        raise LookupError(f"dns lookup errors: {errors[0]} and {errors[1]}")
    return urls
