"""`python -m kvraft.layers.confd`."""

from __future__ import annotations

from kvraft.layers.confd.main import main

if __name__ == "__main__":
    main()
