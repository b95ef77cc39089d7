"""The settings of `kvraft-flanneld`: flanneld's flags and `FLANNELD_*` variables, and a few more.

Pure. Flags that flanneld lacks are off by default, so that a migrated host behaves as before.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kvraft import __version__
from kvraft.client.store_access import StoreAccess
from kvraft.layers.flannel import network_config
from kvraft.layers.flannel.network_config import ConfigError
from kvraft.lib.program.flags import (
    Exit,
    Flag,
    FlagSet,
    FlagSyntaxError,
    FlagValueError,
    HelpRequested,
    flags_of,
    read_text,
    read_time,
    reject_removed,
)
from kvraft.lib.program.logs import LogLine

# The margin is how long before its expiry a lease is renewed. It must stay below the lease's TTL of
# one day, or the daemon would renew continuously.
MAX_RENEW_MARGIN_MINUTES: Final = 1439

ENV_PREFIX: Final = "FLANNELD"
_EXIT_USAGE: Final = 2
_MAX_PORT: Final = 0xFFFF

USAGE: Final = """\
Usage: kvraft-flanneld [OPTION]...
  -etcd-endpoints URLS            comma-separated client URLs of the cluster
                                  (default: http://127.0.0.1:4001,http://127.0.0.1:2379)
  -etcd-prefix KEY                key prefix of the network (default: /coreos.com/network)
  -etcd-cafile, -etcd-certfile, -etcd-keyfile FILE    TLS files for https endpoints
  -etcd-username, -etcd-password TEXT                 credentials, if auth is enabled
  -iface NAME|ADDRESS             interface for traffic between hosts; if repeated, the first that
                                  exists is used (default: the interface with -public-ip, or else
                                  the interface of the default route)
  -iface-regex PATTERN            select the interface by matching its address or name
  -public-ip ADDRESS              address advertised to other hosts (default: the interface's)
  -subnet-file FILE               file for container runtimes (default: /run/flannel/subnet.env)
  -subnet-lease-renew-margin MIN  minutes before expiry at which to renew the lease (default: 60)
  -ip-masq                        masquerade traffic leaving the overlay network
  -healthz-ip, -healthz-port      serve GET /healthz on this address (default: port 0, disabled)
  -v LEVEL                        log verbosity; 1 or more logs details (default: 0)
  -version, -help
Not in flanneld:
  -net-config JSON                write the network's configuration if there is none
  -keep-subnet                    reacquire a lost lease instead of exiting
  -status [-json]                 list all subnets and this host's routes to them
  -check                          diagnose this host's setup and print fixes; sends no test packet
  -cleanup                        remove a stopped daemon's device, routes, rules and subnet file
Every option has an environment variable, such as FLANNELD_IP_MASQ=true for -ip-masq.
"""


class FlannelSettings(NamedTuple):
    """The parsed flags; each field is named after its flag."""

    log_messages: tuple[LogLine, ...]
    """Messages about variables and flags, for the log."""
    etcd_endpoints: tuple[str, ...] = ("http://127.0.0.1:4001", "http://127.0.0.1:2379")
    etcd_prefix: str = "/coreos.com/network"
    etcd_cafile: str = ""
    etcd_certfile: str = ""
    etcd_keyfile: str = ""
    etcd_username: str = ""
    etcd_password: str = ""
    iface: tuple[str, ...] = ()
    iface_regex: tuple[str, ...] = ()
    public_ip: str = ""
    subnet_file: str = "/run/flannel/subnet.env"
    subnet_lease_renew_margin: int = 60
    ip_masq: bool = False
    healthz_ip: str = "0.0.0.0"
    healthz_port: int = 0
    v: int = 0
    version: bool = False
    net_config: str = ""
    keep_subnet: bool = False
    status: bool = False
    json: bool = False
    check: bool = False
    cleanup: bool = False

    @property
    def store_access(self) -> StoreAccess:
        return StoreAccess(
            self.etcd_endpoints,
            ca_file=self.etcd_cafile,
            cert_file=self.etcd_certfile,
            key_file=self.etcd_keyfile,
            username=self.etcd_username,
            password=self.etcd_password,
        )


def parse(argv: Sequence[str], environ: Mapping[str, str]) -> FlannelSettings | Exit:
    """Parse the settings; a flag overrides its variable, and an empty variable is ignored."""
    flags = FlagSet(known_flags())
    try:
        positional = flags.parse(argv)
        if flags.boolean("version"):
            return Exit(0, f"kvraft-flanneld {__version__}\n")
        if positional:
            advice = "write boolean values as -ip-masq=true"
            raise FlagSyntaxError(f"unexpected argument: {positional[0]} ({advice})")
        flags.read_environment(environ, ENV_PREFIX)
        logged = tuple(line for line in flags.lines if "PASSWORD" not in line.text)
        fields = flags.fields(FlannelSettings._fields, log_messages=logged)
        return _validate(FlannelSettings(**fields))
    except HelpRequested:
        return Exit(0, USAGE)
    except FlagSyntaxError as error:
        return Exit(_EXIT_USAGE, f"{error}\n{USAGE}")
    except (FlagValueError, ConfigError) as error:
        return Exit(1, f"{error}\n")


def known_flags() -> list[Flag]:
    """List all flags with their defaults."""
    actions = ("status", "json", "check", "cleanup", "version")
    return [
        *flags_of(
            FlannelSettings._field_defaults,
            actions,
            etcd_endpoints=_read_endpoints,
            subnet_lease_renew_margin=read_time("m"),
        ),
        *(Flag(name, read_text, "", ignored=True) for name in ("vmodule", "log_backtrace_at")),
        Flag("kube-subnet-mgr", reject_removed("kube-subnet-mgr"), False, boolean=True),
        *(Flag(name, reject_removed(name), "") for name in ("kube-api-url", "kubeconfig-file")),
    ]


def _read_endpoints(text: str) -> tuple[str, ...]:
    return tuple(endpoint.strip() for endpoint in text.split(","))


def _validate(settings: FlannelSettings) -> FlannelSettings:
    """Validate the settings, and return them with `etcd_prefix` and `iface` normalized.

    Raises FlagValueError, FlagSyntaxError or ConfigError.
    """
    if not 1 <= settings.subnet_lease_renew_margin <= MAX_RENEW_MARGIN_MINUTES:
        raise FlagValueError(
            "Invalid subnet-lease-renew-margin option, out of acceptable range: "
            f"1 to {MAX_RENEW_MARGIN_MINUTES} minutes"
        )
    if settings.healthz_port > _MAX_PORT:
        raise FlagValueError(f"-healthz-port: {settings.healthz_port} is not a valid port")
    actions = [name for name in ("status", "check", "cleanup") if getattr(settings, name)]
    if len(actions) > 1:
        raise FlagSyntaxError(f"use only one of -{' and -'.join(actions)}")
    if settings.net_config:
        network_config.parse(settings.net_config)
    # Drop empty names, because a systemd unit may pass an unset variable as `-iface=`.
    names = tuple(filter(None, settings.iface))
    return settings._replace(etcd_prefix="/" + settings.etcd_prefix.strip("/"), iface=names)
