"""`python -m kvraft.layers.fleet` is `kvraft-fleetd`."""

from kvraft.layers.fleet.main import main

if __name__ == "__main__":
    main()
