"""The web UI of a member: cluster overview, keys, locks, users and live changes.

The UI (`files/`, starting at `main.js`) is a client of the v2 API and of the v3 JSON gateway.
`routes` serves these files, and adds what a client could not do without reading all values: listing
and searching names (for v3 in `v3`). `cluster` collects the status of all members.
"""
