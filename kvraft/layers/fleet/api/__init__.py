"""The HTTP API of a fleet: the original's, and below `/kvraft/v1` what only ours can tell."""
