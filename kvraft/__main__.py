"""`python -m kvraft`: the server, for when its script is not on the path."""

from kvraft.main import main

if __name__ == "__main__":
    main()
