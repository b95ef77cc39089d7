"""`python -m kvraft.layers.confd`."""

from kvraft.layers.confd.main import main

if __name__ == "__main__":
    main()
