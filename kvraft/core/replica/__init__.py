"""A member without I/O: consensus, store and clients' requests, and the order of its work."""
