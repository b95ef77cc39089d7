"""The settings of `kvraft-cloudinit`: coreos-cloudinit's flags, and two more.

Pure: words in, settings or an exit out.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from kvraft import __version__
from kvraft.lib.program.flags import Exit, FlagSet, FlagSyntaxError, HelpWanted, flags_of

_WRONG_USE: Final = 2

USAGE: Final = """\
Usage: kvraft-cloudinit --from-file FILE [OPTION]...
Makes a host what a cloud-config says: its files, its units, and what is to be started.

  kvraft-cloudinit --from-file cloud-config.yml --validate      what is wrong with it?
  kvraft-cloudinit --from-file cloud-config.yml --dry-run       what would be done?
  kvraft-cloudinit --from-file cloud-config.yml --root image/   files only, below a directory
  sudo kvraft-cloudinit --from-file cloud-config.yml            this host

  --from-file FILE     the cloud-config, a script, or the files and units of an Ignition 2.0.0
                       configuration; - is the standard input
  --validate           check it, and do nothing; status 1 if there is anything to say
  --root DIR           write below this directory, and run no command
  --dry-run            print each step in order, and take none
  --workspace DIR      where a script is kept (default /var/lib/coreos-cloudinit)
  --ignore-failure     status 0 also for a document that cannot be used
  --version, --help
$private_ipv4 and $public_ipv4 are COREOS_PRIVATE_IPV4 and COREOS_PUBLIC_IPV4 of the environment.
"""


class CloudinitSettings(NamedTuple):
    """The flags, by their names."""

    from_file: str = ""
    root: str = "/"
    workspace: str = "/var/lib/coreos-cloudinit"
    validate: bool = False
    dry_run: bool = False
    ignore_failure: bool = False
    version: bool = False
    ssh_key_name: str = ""
    """Has no effect, nor has `oem`; scripts for coreos-cloudinit give them."""
    oem: str = ""


def parse_flags(argv: Sequence[str]) -> CloudinitSettings | Exit:
    """Read the command line."""
    flags = FlagSet(flags_of(CloudinitSettings._field_defaults))
    try:
        left = flags.parse(argv)
    except HelpWanted:
        return Exit(0, USAGE, on_stdout=True)
    except FlagSyntaxError as error:
        return Exit(_WRONG_USE, f"{error}\n{USAGE}")
    given = CloudinitSettings(**flags.fields(CloudinitSettings._fields))
    if given.version:
        return Exit(0, f"kvraft-cloudinit {__version__}\n", on_stdout=True)
    if left:
        return Exit(_WRONG_USE, f"unexpected argument: {left[0]}\n{USAGE}")
    if not given.from_file:
        return Exit(_WRONG_USE, "Provide a document: --from-file FILE\n", on_stdout=True)
    return given._replace(root=given.root or "/")
