"""The old name of `kvraft-fleetctl`, for scripts that run `python -m kvraft_cli.fleet`."""

import sys

from kvraft.layers.fleet.ctl.main import main

if __name__ == "__main__":
    sys.exit(main())
