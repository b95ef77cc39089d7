"""`python -m jepsen_like`: the entry point of all fault tests, simulations and checkers.

Each subcommand is a module with `add_arguments(parser)` and `run(options) -> exit status`. Only the
chosen one is imported.
"""

from __future__ import annotations

import argparse
import difflib
import importlib
import os
import sys
import traceback
from typing import Final

from jepsen_like.options import (
    NO_VERDICT,
    PROGRAM,
    STATUSES,
    USAGE_ERROR,
    error_text,
    interruptible,
)

OWN_PACKAGES: Final = ("jepsen_like", "kvraft", "benchmarks", "tests")
ENVIRONMENT: Final = "`make venv`, then `. .venv/bin/activate`"
INTERRUPTED: Final = 128 + 2
BROKEN_PIPE: Final = 128 + 13  # as a program that SIGPIPE has ended

# name -> (module, what it does)
COMMANDS: Final[dict[str, tuple[str, str]]] = {
    "run": ("jepsen_like.campaign.command", "strike real members, judge every answer"),
    "faults": ("jepsen_like.faults.registry", "the fault matrix, and what can run here"),
    "sim": ("jepsen_like.sim.command", "simulate whole clusters, many seeds"),
    "sim-layers": (
        "jepsen_like.sim.layers.command",
        "fleets, networks, locks and files under faults",
    ),
    "replay": ("jepsen_like.sim.replay", "show a simulated run, as text or as a page"),
    "shrink": ("jepsen_like.sim.shrink", "make a failing simulated run short"),
    "mutants": ("jepsen_like.campaign.mutants", "plant known bugs, see that each is caught"),
    "check": ("jepsen_like.check.command", "judge recorded histories again"),
    "fuzz": (
        "jepsen_like.sim.storage.command",
        "damage and cut the power on a small log, everywhere",
    ),
    "upgrades": ("jepsen_like.campaign.upgrades", "from released packages to those of today"),
    "fanout": (
        "jepsen_like.campaign.fanout",
        "watch through observers while all of them die",
    ),
    "migrate": ("jepsen_like.campaign.migrate", "move from a real etcd to kvraft under load"),
    "control": ("jepsen_like.campaign.control.command", "the same on a real etcd, side by side"),
    "idle-cost": ("jepsen_like.campaign.idle_cost", "what large fleets and networks cost at rest"),
    "probe": ("jepsen_like.cluster.probes", "what this machine allows"),
    "report": ("jepsen_like.campaign.report.text", "the result of a campaign as text and page"),
}
# Earlier names of commands; they keep working.
ALIASES: Final = {"fates": "sim-layers", "observing": "fanout", "rest": "idle-cost"}

EXAMPLES: Final = f"""\
examples:
  python -m jepsen_like run --minutes 30      the fault matrix on clusters of 1, 3 and 5
  python -m jepsen_like run --fault 'kill the leader' --members 3 --seconds 20
  python -m jepsen_like COMMAND --help        what a command does, and its options

{STATUSES}"""


def main(arguments: list[str] | None = None) -> int:
    words = sys.argv[1:] if arguments is None else arguments
    if not words:
        print(usage(), file=sys.stderr)
        return USAGE_ERROR
    if words[0] in ("-h", "--help", "help"):
        print(usage())
        return 0
    name, *rest = words
    name = ALIASES.get(name, name)
    if name not in COMMANDS:
        near = difflib.get_close_matches(name, COMMANDS)
        hint = f"; did you mean {' or '.join(near)}?" if near else ""
        print(f"{PROGRAM}: no command is called {name!r}{hint}", file=sys.stderr)
        return USAGE_ERROR
    try:
        module = importlib.import_module(COMMANDS[name][0])
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] in OWN_PACKAGES:
            raise
        print(f"{PROGRAM}: {error}; say {ENVIRONMENT}", file=sys.stderr)
        return USAGE_ERROR
    parser = argparse.ArgumentParser(prog=f"{PROGRAM} {name}")
    module.add_arguments(parser)
    status: int = module.run(parser.parse_args(rest))
    return status


def usage() -> str:
    lines = [f"usage: {PROGRAM} COMMAND ...", "", "The proof that nothing acknowledged is lost."]
    lines += ["", "commands:", *(f"  {name:<10} {what}" for name, (_, what) in COMMANDS.items())]
    return "\n".join([*lines, "", EXAMPLES])


def run_main() -> int:
    """Run `main`, and turn interruptions, closed pipes (`| head`) and errors into exit statuses.

    An error in the harness is not a verdict: status 1 would report a violation.
    """
    try:
        with interruptible():
            status = main()
        sys.stdout.flush()
    except KeyboardInterrupt:
        print(f"{PROGRAM}: interrupted", file=sys.stderr)
        return INTERRUPTED
    except BrokenPipeError:
        _discard_stdout()
        return BROKEN_PIPE
    except OSError as error:
        _discard_stdout()
        print(f"{PROGRAM}: {error_text(error)}", file=sys.stderr)
        return NO_VERDICT
    except Exception:
        traceback.print_exc()
        return NO_VERDICT
    return status


def _discard_stdout() -> None:
    """Keep Python from flushing buffered output at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


if __name__ == "__main__":
    sys.exit(run_main())
