"""The web UI of a member: cluster state, keys and live changes.

The UI (`files/`, starting at `main.js`) is a client of the v2 API. `routes` serves these files, and
adds what a client could not do without reading all values: listing and searching names.
"""
