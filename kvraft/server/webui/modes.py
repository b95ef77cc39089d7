"""The values of `--ui`, and what a proxy needs to apply them."""

from typing import Final

OFF: Final = "off"
READ: Final = "read"
EDIT: Final = "edit"
MODES: Final = (OFF, READ, EDIT)

# The second is where etcd 0.4 had its dashboard, and people still look.
ENTRY_PATHS: Final = (b"/", b"/mod/dashboard", b"/mod/dashboard/")
# A proxy that does not allow edits adds this header, so that the member serves a read-only web UI.
READ_ONLY_HEADER: Final = b"x-kvraft-ui-read-only"
# The status of the members. An unhealthy observer adds `X-Kvraft-Behind` when it forwards this.
CLUSTER_PATH: Final = b"/ui/cluster"
