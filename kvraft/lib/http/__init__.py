"""Shared by all HTTP servers of ours: guards, deadlines, and a bound on connections."""
