"""All commands of fleetctl: names, summaries, flags, and where the code of each is.

Pure data. The code of a command is imported when it is run, so that a list does not pay for what
starts units. Flags, also global ones, may appear anywhere on the line.
"""

from __future__ import annotations

import sys
from typing import Final

from kvraft.lib.cli.flags import BOOL, HELP, INT, SECONDS, STRING, Command, Flag
from kvraft.lib.versions import FLEET_VERSION

# Linked as fleetctl, for scripts that call it so, its texts name the command that was typed.
PROGRAM: Final = "fleetctl" if sys.argv[0].rpartition("/")[2] == "fleetctl" else "kvraft-fleetctl"
VERSION: Final = FLEET_VERSION  # the fleetctl that the commands are compatible with
SUMMARY: Final = "control the systemd units of a cluster"
DEFAULT_ENDPOINT: Final = "unix:///var/run/fleet.sock"


GLOBAL_FLAGS: Final = (
    Flag(
        ("endpoint",),
        STRING,
        "where the fleet is reached: the socket or URL of a fleetd, or with --driver=etcd the URLs "
        "of the store, separated by commas",
        DEFAULT_ENDPOINT,
    ),
    Flag(
        ("driver",),
        STRING,
        "`API` to ask a fleetd, `etcd` to ask the store itself (default: what the port of the "
        "endpoint says)",
    ),
    Flag(("etcd-key-prefix",), STRING, "where the fleet is in the store", "/_coreos.com/fleet/"),
    Flag(("request-timeout",), SECONDS, "seconds for one request", "3.0"),
    Flag(("cert-file",), STRING, "certificate that identifies this client to HTTPS servers"),
    Flag(("key-file",), STRING, "key of that certificate"),
    Flag(("ca-file",), STRING, "CA certificates that HTTPS servers are verified with"),
    Flag(("tunnel",), STRING, "reach the fleet by ssh through this host[:port]"),
    Flag(("ssh-username",), STRING, "user on the machines", "core"),
    Flag(("ssh-timeout",), SECONDS, "seconds for an ssh connection to come about", "10.0"),
    Flag(("strict-host-key-checking",), BOOL, "refuse machines with another key", "true"),
    Flag(("known-hosts-file",), STRING, "the keys of known machines", "~/.fleetctl/known_hosts"),
    Flag(("version", "v"), BOOL, "print the version"),
    HELP,
)
# Accepted, since scripts may still have them.
LEGACY_FLAGS: Final = (
    Flag(("debug",), BOOL, ""),
    Flag(("experimental-api",), BOOL, "", "true"),
    Flag(("etcd-certfile",), STRING, ""),
    Flag(("etcd-keyfile",), STRING, ""),
    Flag(("etcd-cafile",), STRING, ""),
)

_FULL: Final = Flag(("full", "l"), BOOL, "do not shorten ids and hashes")
_NO_LEGEND: Final = Flag(("no-legend",), BOOL, "leave out the line with the names of the columns")
_OUTPUT: Final = Flag(
    ("output",), STRING, "print a `table`, or all that is known as `json`", "table"
)


_REPLACE: Final = Flag(
    ("replace",), BOOL, "give a unit that is known the content of the local file"
)
_NO_BLOCK: Final = Flag(("no-block",), BOOL, "do not wait")
_ATTEMPTS: Final = Flag(
    ("block-attempts",), INT, "wait for so many times 2 seconds, 0: as long as it takes", "0"
)
_SIGN: Final = Flag(("sign",), BOOL, "without effect: units are not signed any more")
_START_FLAGS: Final = (_NO_BLOCK, _ATTEMPTS, _REPLACE, _SIGN)
_STOP_FLAGS: Final = (_NO_BLOCK, _ATTEMPTS)
_UNIT_ARGUMENTS: Final = "UNIT..."
_UNIT_ARGUMENT_HELP: Final = (
    "A UNIT is the path of a unit file, or the name of a unit; .service may be left out. An\n"
    "instance such as web@1 is made from the file web@.service, or from that unit in the fleet.\n"
    "What the fleet has already stays as it is, unless --replace."
)


def _list_flags(fields: str, shown: str) -> tuple[Flag, ...]:
    summary = f"columns, separated by commas; there are {fields}"
    return (Flag(("fields",), STRING, summary, shown), _FULL, _NO_LEGEND, _OUTPUT)


_SSH_PORT: Final = Flag(("ssh-port",), INT, "the port of ssh on the machines", "22")
_ONE_MACHINE: Final = Flag(("machine",), STRING, "only on this machine, by the beginning of its id")
_WAIT: Final = Flag(("wait",), SECONDS, "how long each may take to become active", "30s")


COMMANDS: Final[tuple[Command, ...]] = (
    Command(
        "cat", "units:cat", "print a unit as the fleet has it", "UNIT", examples=("cat web@1",)
    ),
    Command(
        "destroy",
        "units:destroy",
        "stop units and forget them",
        _UNIT_ARGUMENTS,
        _STOP_FLAGS,
        examples=("destroy web@1 web@2",),
    ),
    Command(
        "list-machines",
        "lists:machines",
        "list the machines of the cluster",
        flags=_list_flags("machine, ip, metadata", "machine,ip,metadata"),
        examples=("list-machines --full", "list-machines --fields=ip --no-legend"),
    ),
    Command(
        "list-unit-files",
        "lists:unit_files",
        "list the units that the fleet knows",
        flags=_list_flags(
            "unit, hash, dstate, state, target, global, desc", "unit,hash,dstate,state,target"
        ),
        description="DSTATE is how far a unit is wanted, STATE how far it is.",
        examples=("list-unit-files", "list-unit-files --fields=unit,desc"),
    ),
    Command(
        "list-units",
        "lists:units",
        "list how units fare on their machines",
        flags=_list_flags("unit, machine, load, active, sub, hash", "unit,machine,active,sub"),
        examples=("list-units", "list-units --output=json"),
    ),
    Command(
        "load",
        "units:load",
        "give units to machines without starting them, submitting them if necessary",
        _UNIT_ARGUMENTS,
        _START_FLAGS,
        _UNIT_ARGUMENT_HELP,
        ("load web.service",),
    ),
    Command(
        "restart",
        "units:restart",
        "stop units and start them again, one after the other",
        _UNIT_ARGUMENTS,
        (_ATTEMPTS,),
        examples=("restart web@1 web@2",),
    ),
    Command(
        "start",
        "units:start",
        "have units run somewhere, submitting and loading them if necessary",
        _UNIT_ARGUMENTS,
        _START_FLAGS,
        _UNIT_ARGUMENT_HELP,
        ("start web.service", "start --no-block web@1 web@2", "start --replace ./web.service"),
    ),
    Command(
        "stop",
        "units:stop",
        "stop units, which stay on their machines",
        _UNIT_ARGUMENTS,
        _STOP_FLAGS,
        examples=("stop web@1",),
    ),
    Command(
        "submit",
        "units:submit",
        "let the fleet know units without giving them to machines",
        _UNIT_ARGUMENTS,
        _START_FLAGS,
        _UNIT_ARGUMENT_HELP,
        ("submit web@.service",),
    ),
    Command(
        "unload",
        "units:unload",
        "stop units and take them from their machines",
        _UNIT_ARGUMENTS,
        _STOP_FLAGS,
        examples=("unload web@1",),
    ),
    Command("verify", "about:verify", "without effect: units are not signed any more", "UNIT"),
    Command("version", "about:version", "print the version"),
    Command(
        "status",
        "machines:status",
        "show what systemd says of units",
        "UNIT...",
        (_ONE_MACHINE, _SSH_PORT),
        "The exit status is that of `systemctl status`: 0 for a unit that runs, 3 for one that\n"
        "does not. It ends with the first that does not. A global unit is shown on all machines.",
        ("status web@1 web@2", "status --machine=0682a8f2 everywhere"),
    ),
    Command(
        "journal",
        "machines:journal",
        "show what a unit has put out",
        "UNIT",
        (
            Flag(("lines", "n"), INT, "how many lines", "10"),
            Flag(("follow", "f"), BOOL, "go on with new lines"),
            Flag(("output",), STRING, "a format of journalctl: short, cat, json, ...", "short"),
            Flag(("sudo",), BOOL, "ask as root"),
            _ONE_MACHINE,
            _SSH_PORT,
        ),
        "Of a global unit it shows the lines of all machines, each behind the machine's id.",
        (
            "journal -f web@1",
            "journal --lines=100 --output=cat web@1",
            "journal --machine=0682a8f2 everywhere",
        ),
    ),
    Command(
        "ssh",
        "machines:ssh",
        "run a command on a machine, or a shell",
        "MACHINE|UNIT [COMMAND...]",
        (
            Flag(("machine",), STRING, "the machine, by the beginning of its id"),
            Flag(("unit",), STRING, "the machine that has this unit"),
            Flag(("forward-agent", "A"), BOOL, "let the machine use the local ssh-agent"),
            _SSH_PORT,
        ),
        "The exit status is that of the command, or 255 if there is no connection.",
        ("ssh web@1", "ssh 0682a8f2 docker ps", "ssh --unit=web@1 -- ls -l /run"),
        verbatim=True,
    ),
    Command("fd-forward", "machines:fd_forward", "join stdin and stdout with a socket", "SOCKET"),
    Command(
        "why",
        "placement:why",
        "say for each machine why it has a unit, or has it not",
        "UNIT",
        description="The exit status is 1 for a unit that is on no machine.",
        examples=("why web@3",),
        ours=True,
    ),
    Command(
        "drain",
        "placement:drain",
        "let all units leave a machine, and keep new ones away",
        "MACHINE",
        (
            Flag(("undo",), BOOL, "let the machine take units again"),
            Flag(("timeout",), SECONDS, "give up when no unit has left for so long", "2m"),
        ),
        "Units leave one by one; global ones stay. The exit status is 1 if some cannot leave.",
        ("drain 0682a8f2", "drain --undo 0682a8f2"),
        ours=True,
    ),
    Command(
        "rebalance",
        "placement:rebalance",
        "move units from the fullest machines to the emptiest, one by one",
        flags=(
            Flag(("dry-run",), BOOL, "only say which"),
            Flag(("max",), INT, "move no more units than this", "5"),
            _WAIT,
        ),
        description="It ends with exit status 1 at the first unit that does not stay active.",
        examples=("rebalance --dry-run", "rebalance --max=1"),
        ours=True,
    ),
    Command(
        "roll",
        "jobs:roll",
        "give units new content, one after the other",
        "UNIT...",
        (_WAIT,),
        "Each is replaced by the file of its name, or of its template, and has to become active\n"
        "and to stay so for 5 seconds before the next one is. It ends with exit status 1 at the\n"
        "first that does not, and the others keep what they have.",
        ("roll web@{1..3}.service",),
        ours=True,
    ),
    Command(
        "run",
        "jobs:run",
        "start a unit, wait until it has ended, and show its last lines",
        "UNIT",
        (
            Flag(("rm",), BOOL, "destroy it afterwards"),
            Flag(("timeout",), SECONDS, "how long it may take", "24h"),
            Flag(("lines", "n"), INT, "how many lines", "10"),
            _SSH_PORT,
        ),
        "The exit status is that of the unit's main process.",
        ("run --rm backup.service",),
        ours=True,
    ),
    Command(
        "wait",
        "jobs:wait",
        "wait until units are active, or what else is asked for",
        "UNIT...",
        (
            Flag(("for",), STRING, "active, inactive, failed, running, exited, ...", "active"),
            Flag(("timeout",), SECONDS, "how long", "30s"),
        ),
        "The exit status is 1 if that does not come about in time.",
        ("wait web@1 --for active --timeout 30s",),
        ours=True,
    ),
    Command(
        "tail",
        "jobs:tail",
        "show the last lines of a unit that has failed, also if its machine is gone",
        "UNIT",
        description="Machines keep them for an hour if their fleetd has --log-tail.",
        examples=("tail web@1",),
        ours=True,
    ),
    Command(
        "lint",
        "lint:lint",
        "say what is wrong with unit files",
        "FILE...",
        description="The exit status is 1 if anything is. No fleet is asked.",
        examples=("lint *.service *.timer",),
        ours=True,
    ),
    Command(
        "completion",
        "about:completion",
        "print a script that lets a shell complete commands and flags",
        "bash|zsh|fish",
        examples=("completion bash > /etc/bash_completion.d/kvraft-fleetctl",),
        ours=True,
    ),
)
