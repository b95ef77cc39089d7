"""`python -m kvraft.server.discovery`: the service, for when its script is not on the path."""

from kvraft.server.discovery.main import main

if __name__ == "__main__":
    main()
