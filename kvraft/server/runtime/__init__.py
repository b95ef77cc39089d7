"""Runs the replica of one member on an event loop, a disk and a network.

Start with `member`, which connects the ports to `driver`, which runs the Ready loop. The driver
writes through `disk_queue`, sends `frames`, and uses `commit_delay` and `snapshot_transfers`.

The rest is not on the path of a write: `address_book` finds peers, `announcer` logs changes,
`clock_probe` and `corruption` are periodic checks, and `backup` creates backups.
"""
