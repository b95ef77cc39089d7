"""Limits that several packages share, each with the reason for its value.

Every other limit is defined next to its user, or in the `limits` module of its package. Sizes are
in bytes unless the name has another unit. Flags are for what a user may tune; a limit protects the
process regardless of the flags.
"""

from __future__ import annotations

from typing import Final

# --- peers -------------------------------------------------------------------------------
MAX_FRAME_BYTES: Final = 32 << 20  # one frame: an append holds at most one entry beyond 1 MiB
MAX_ENTRY_BYTES: Final = 30 << 20  # one write: fits into a frame after 1 MiB of others
MAX_SNAPSHOT_CHUNK_BYTES: Final = 64 << 20  # a chunk of 1000 nodes may hold large values

# --- TLS ---------------------------------------------------------------------------------
MAX_PEM_BYTES: Final = 16 << 20  # read from a PEM file; a system's CA bundle has 250 KB

# --- storage -----------------------------------------------------------------------------
PACKER_BYTES: Final = 1 << 20  # a packer keeps its buffer, so it is replaced after this much

# --- consensus, bookkeeping --------------------------------------------------------------
ENTRY_OVERHEAD_BYTES: Final = 64  # what an entry costs beside its data: tuple, ints, framing

# --- clients -----------------------------------------------------------------------------
MAX_CLIENT_CONNECTIONS: Final = 16384  # unless the limit of file descriptors is lower
RESERVED_DESCRIPTORS: Final = 150  # kept for peers, log and snapshots; what etcd 2.3 keeps
ACCEPT_SLACK: Final = 3072  # accepted but not yet counted: the backlog and TLS handshakes

# --- supervised commands -----------------------------------------------------------------
GRACE_S: Final = 10.0  # to SIGKILL after a crash of a command or its owner, as `docker stop`
