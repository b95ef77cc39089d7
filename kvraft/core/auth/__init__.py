"""Users, roles and permissions of the v2 API, without I/O.

`model` has the documents and their changes, `listing` the long responses, and `permission` the
access decisions. Password hashing and the HTTP routes are in `server/api`.
"""
