"""The counters of the v3 API on one client port; `server.monitoring.metric_families` names them.

Only the methods in the API's table have counters, so a client cannot create a time series.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from kvraft.core.histogram import Histogram
from kvraft.lib.versions import V3_SERVER_VERSION

# Without this annotation, mypyc leaves the constant unset.
HANDLING_BOUNDS_S: Final[tuple[float, ...]] = (
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
)
OK: Final = 0
# A call is counted with this status code if its stream or connection closes before the call ends,
# for example because the client cancels it.
CANCELED: Final = 1
STATUS_CODES: Final = 17  # gRPC defines 0 to 16
# The values of the header `client-api-version` that are counted; any other is "unknown".
CLIENT_VERSIONS: Final[tuple[bytes, ...]] = tuple(b"3.%d" % minor for minor in range(10))


class MethodMetrics:
    """The calls of one method, over gRPC or the gateway."""

    def __init__(self) -> None:
        self.started = 0
        self.handled = [0] * STATUS_CODES
        self.durations = Histogram(HANDLING_BOUNDS_S)
        self.received_bytes = 0
        self.sent_bytes = 0
        self.client_versions: dict[bytes, int] = dict.fromkeys(CLIENT_VERSIONS, 0)

    def count_client(self, version: bytes | None) -> None:
        if version is not None and version in self.client_versions:
            self.client_versions[version] += 1


class V3Metrics(NamedTuple):
    methods: dict[str, MethodMetrics]  # by gRPC name, such as `etcdserverpb.KV/Put`
    watch_counts: Callable[[], tuple[int, int]]  # streams and watchers
    quota_bytes: int
    version: str = V3_SERVER_VERSION
