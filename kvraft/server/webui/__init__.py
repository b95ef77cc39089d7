"""The web page of a member: the cluster, the keys, and what changes right now.

It is a client of the v2 API that comes as files from the member itself. The server adds what no
client could do without reading all values: names and a search through them.
"""
