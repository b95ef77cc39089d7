"""The status of each member of a cluster, as `top` shows it.

Pure: documents and metrics in, rows out. etcd reports less than kvraft: an unknown value is None,
and is shown as a dash.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

from prometheus_client.parser import text_string_to_metric_families

from kvraft.lib.quoting import one_line
from kvraft_cli.extra_command import plural

# The store's counters that writes increment.
WRITE_COUNTERS: Final = (
    "setsSuccess",
    "createSuccess",
    "updateSuccess",
    "deleteSuccess",
    "compareAndSwapSuccess",
    "compareAndDeleteSuccess",
    "expireCount",
)
COMMIT_METRICS: Final = ("kvraft_commit_index", "etcd_server_proposals_committed_total")
APPLIED_METRICS: Final = ("kvraft_applied_index", "etcd_server_proposals_applied_total")
KEY_COUNT_METRICS: Final = ("kvraft_db_keys",)
MEMORY_METRICS: Final = ("process_resident_memory_bytes",)
OWN_VERSION: Final = re.compile(r'^kvraft_info\{[^}]*\bversion="([^"]*)"', re.MULTILINE)
STARTED_CALLS: Final = re.compile(r"^grpc_server_started_total\{.*\} (\d[\d.e+]*)$", re.MULTILINE)
PEER_CONNECTED: Final = re.compile(r'^kvraft_peer_connected\{remoteID="(\w+)"\} (\d)', re.MULTILINE)
HEALTHY_STATE: Final = re.compile(r"(leader|follower|candidate|observers?)(, quota \d+%)?")
COLUMNS: Final = (
    *("member", "state", "term", "commit", "applied", "lag"),
    *("writes/s", "watchers", "keys", "memory", "version", "endpoint"),
)
V3_COLUMNS: Final = (
    *("member", "v3 keys", "revision", "size", "quota"),
    *("leases", "calls/s", "watchers", "alarm"),
)
# Columns that a narrow terminal leaves out, in this order.
OPTIONAL_COLUMNS: Final = (
    *("endpoint", "commit", "term", "memory", "keys"),
    *("version", "watchers", "applied", "writes/s", "lag"),
)
COLUMN_GAP: Final = 2  # between two columns
# Observers are indented by at most this many levels, which limits the width of the first column.
MAX_INDENT_LEVEL: Final = 8


@dataclass(slots=True)
class MemberSample:
    """What one member reported at one time; None where a request failed.

    `url` is empty if the member has no client URL.
    """

    name: str
    url: str
    taken_s: float
    version: Mapping[str, Any] | None = None
    self_stats: Mapping[str, Any] | None = None
    store_stats: Mapping[str, Any] | None = None
    observer_stats: Mapping[str, Any] | None = None
    # `headers` are from the response to a HEAD of the root key, with names in lower case.
    # They provide the raft term and index if the metrics lack them.
    headers: Mapping[str, str] | None = None
    metrics: str | None = None
    healthy: bool | None = None
    member_id: str = ""
    is_learner: bool = False
    # Another member has responded at `url`, which does not show whether this member runs.
    is_misdirected: bool = False


@dataclass(slots=True)
class V3Status:
    keys: int
    revision: int
    size_bytes: int
    quota_bytes: int
    leases: int | None
    calls_per_s: float | None  # started at this member
    watchers: int
    alarm: str | None  # empty if none is raised

    def cells(self) -> tuple[str, ...]:
        size = f"{self.size_bytes / 1e6:.1f} MB"
        share = f"{self.size_bytes / self.quota_bytes:.0%}" if self.quota_bytes > 0 else None
        rate = None if self.calls_per_s is None else f"{self.calls_per_s:.0f}"
        alarm = "none" if self.alarm == "" else self.alarm
        cells = (self.keys, self.revision, size, share, self.leases, rate, self.watchers, alarm)
        return tuple("-" if cell is None else str(cell) for cell in cells)


@dataclass(slots=True)
class MemberRow:
    name: str
    url: str
    state: str
    term: int | None = None
    commit: int | None = None
    applied: int | None = None
    # `lag` is the highest commit index of any member minus the applied index of this member.
    lag: int | None = None
    # `writes_per_s` is the rate of successful v2 writes and expirations.
    # Every member applies all of them, so the rate is similar on all members.
    writes_per_s: float | None = None
    watchers: int | None = None
    keys: int | None = None
    memory_bytes: int | None = None
    version: str = ""
    # `leader` is the ID of the leader that this member reports.
    leader: str = ""
    # `version` is the etcd version from `/version`, and `own_version` is the version of kvraft.
    # Tables show `own_version` if the member reports it.
    own_version: str = ""
    # A member may list only some of its observers. `more_observers` counts the others.
    observers: list[Mapping[str, Any]] = field(default_factory=list)
    more_observers: int = 0
    v3: V3Status | None = None
    is_learner: bool = False
    # These two are what the other members report about this member.
    is_followed: bool = False
    is_disconnected: bool = False

    def cells(self) -> tuple[str, ...]:
        rate = None if self.writes_per_s is None else f"{self.writes_per_s:.0f}"
        memory = None if self.memory_bytes is None else f"{self.memory_bytes / 1e6:.0f} MB"
        middle = (self.term, self.commit, self.applied, self.lag, rate, self.watchers, self.keys)
        shown = ["-" if cell is None else str(cell) for cell in (*middle, memory)]
        state = self.state.replace("follower", "learner") if self.is_learner else self.state
        return (self.name, state, *shown, self.version or "-", self.url)


def build_rows(now: Sequence[MemberSample], before: Mapping[str, MemberSample]) -> list[MemberRow]:
    """Build one row for each member; `before` has the previous samples by URL, for rates."""
    rows = [_build_row(sample, before.get(sample.url)) for sample in now]
    furthest = max((row.commit or row.applied or 0 for row in rows), default=0)
    peers = [parse_peers(sample.metrics or "") for sample in now]
    leaders = {row.leader for row in rows if row.leader}
    for sample, row in zip(now, rows, strict=True):
        links = [each[sample.member_id] for each in peers if sample.member_id in each]
        row.is_disconnected = bool(links) and not any(links)
        row.is_followed = sample.member_id in leaders
        if row.applied is not None:
            row.lag = max(0, furthest - row.applied)
    return rows


def _build_row(sample: MemberSample, before: MemberSample | None) -> MemberRow:
    # Behind a load balancer, the URL's previous sample can be that of another member.
    if before is not None and before.member_id != sample.member_id:
        before = None
    numbers = parse_metrics(sample.metrics) if sample.metrics else {}
    row = MemberRow(sample.name, sample.url, _state(sample, numbers))
    row.is_learner = sample.is_learner or bool(numbers.get("etcd_server_is_learner"))
    headers = sample.headers or {}
    row.term = _first_metric(numbers, ("kvraft_term",), headers.get("x-raft-term"))
    row.applied = _first_metric(numbers, APPLIED_METRICS, headers.get("x-raft-index"))
    row.commit = _first_metric(numbers, COMMIT_METRICS, None)
    row.keys = _first_metric(numbers, KEY_COUNT_METRICS, None)
    row.memory_bytes = _first_metric(numbers, MEMORY_METRICS, None)
    if found := OWN_VERSION.search(sample.metrics or ""):
        row.own_version = found[1]
    if sample.store_stats is not None:
        row.watchers = int(sample.store_stats.get("watchers", 0))
        row.writes_per_s = _write_rate(sample, before)
    if sample.observer_stats is not None:
        row.observers = sample.observer_stats.get("observers", [])
        row.more_observers = sample.observer_stats.get("more", 0)
    if sample.version is not None:
        row.version = str(sample.version.get("etcdserver", ""))
    info = (sample.self_stats or {}).get("leaderInfo") or {}
    row.leader = str(info.get("leader", ""))
    if "etcd_debugging_mvcc_current_revision" in numbers:
        row.v3 = _v3_status(numbers, _call_rate(sample, before))
    return row


def _v3_status(numbers: Mapping[str, float], calls_per_s: float | None) -> V3Status:
    alarm = numbers.get("kvraft_nospace_alarm")
    return V3Status(
        keys=int(numbers.get("etcd_debugging_mvcc_keys_total", 0)),
        revision=int(numbers["etcd_debugging_mvcc_current_revision"]),
        size_bytes=int(numbers.get("etcd_mvcc_db_total_size_in_bytes", 0)),
        quota_bytes=int(numbers.get("etcd_server_quota_backend_bytes", 0)),
        leases=_first_metric(numbers, ("kvraft_leases",), None),
        calls_per_s=calls_per_s,
        watchers=int(numbers.get("etcd_debugging_mvcc_watcher_total", 0)),
        alarm=None if alarm is None else "NOSPACE" if alarm else "",
    )


def _call_rate(sample: MemberSample, before: MemberSample | None) -> float | None:
    if before is None or not before.metrics or sample.taken_s <= before.taken_s:
        return None
    now, then = (
        sum(map(float, STARTED_CALLS.findall(each.metrics or ""))) for each in (sample, before)
    )
    return max(0.0, (now - then) / (sample.taken_s - before.taken_s))


def _state(sample: MemberSample, numbers: Mapping[str, float]) -> str:
    if sample.is_misdirected or not sample.url:
        return "unknown"
    if sample.self_stats is None:
        return "unreachable"
    state = str(sample.self_stats.get("state", "")).removeprefix("State").lower() or "unknown"
    if numbers.get("kvraft_disk_full"):
        return f"{state}, disk full: takes no writes"
    if quota_bytes := numbers.get("kvraft_db_quota_bytes"):
        percent = int(100 * numbers.get("kvraft_db_size_bytes", 0) // quota_bytes)
        if percent:
            state += f", quota {'exceeded: ' if percent >= 100 else ''}{percent}%"
    return f"{state}, unhealthy" if sample.healthy is False else state


def _first_metric(
    numbers: Mapping[str, float], names: Iterable[str], otherwise: str | None
) -> int | None:
    for name in names:
        if name in numbers:
            return int(numbers[name])
    return int(otherwise) if otherwise and otherwise.isdecimal() else None


def _write_rate(sample: MemberSample, before: MemberSample | None) -> float | None:
    if before is None or before.store_stats is None or sample.store_stats is None:
        return None
    passed_s = sample.taken_s - before.taken_s
    done = count_writes(sample.store_stats) - count_writes(before.store_stats)
    return max(0.0, done / passed_s) if passed_s > 0 else None


def count_writes(store_stats: Mapping[str, Any]) -> int:
    return sum(int(store_stats.get(name, 0)) for name in WRITE_COUNTERS)


def parse_metrics(text: str) -> dict[str, float]:
    """Parse the metrics that have no labels, by name; empty if the text is invalid."""
    try:
        return {
            sample.name: sample.value
            for family in text_string_to_metric_families(text)
            for sample in family.samples
            if not sample.labels
        }
    except ValueError:
        return {}


def parse_peers(metrics: str) -> dict[str, bool]:
    """Return, by ID, whether the member is connected to each other member."""
    return {peer: value == "1" for peer, value in PEER_CONNECTED.findall(metrics)}


def with_observers(members: Sequence[MemberRow], room: int | None = None) -> list[MemberRow]:
    """List each member that has a URL above its observers, about `room` of them in total."""
    members = [member for member in members if member.url]
    sources = sum(bool(member.observers or member.more_observers) for member in members)
    share = None if room is None or not sources else max(1, room // sources)
    return [row for member in members for row in (member, *_observer_rows(member, share))]


def _observer_rows(member: MemberRow, room: int | None) -> list[MemberRow]:
    """Build the rows of a member's observers; the last sums up those that do not fit."""
    rows = [
        MemberRow(
            name="  " * min(each["level"], MAX_INDENT_LEVEL) + one_line(each["name"]),
            url=" ".join(each["clientURLs"]),
            state="unresponsive" if each.get("unresponsive") else "observer",
            lag=None if member.lag is None else member.lag + each["behind"],
            watchers=each["watchers"],
        )
        for each in member.observers
    ]
    fits = room is None or len(rows) + bool(member.more_observers) <= room
    listed = rows if fits else rows[: (room or 1) - 1]
    left_out = rows[len(listed) :]
    if more := len(left_out) + member.more_observers:
        lag = max((row.lag or 0 for row in left_out), default=None)
        listed = [*listed, MemberRow(f"  and {more} more", "", "observers", lag=lag)]
    return listed


def format_summary(rows: Sequence[MemberRow]) -> str:
    """Summarize the cluster in one line."""
    unknown = [row for row in rows if row.state == "unknown"]
    leaders = [row.name for row in rows if row.state.startswith("leader")]
    leaders = leaders or [row.name for row in unknown if row.is_followed]
    reachable = sum(row.state != "unreachable" for row in rows) - len(unknown)
    terms = sorted({row.term for row in rows if row.term is not None})
    text = f"{plural(len(rows), 'member')}, {reachable} reachable"
    text += f", leader {leaders[0]}" if len(leaders) == 1 else ""
    text += (
        ", NO LEADER" if not leaders and (reachable or not any(row.url for row in unknown)) else ""
    )
    text += f", {len(leaders)} LEADERS: {', '.join(leaders)}" if len(leaders) > 1 else ""
    text += f", term {terms[-1]}" if terms else ""
    observers = sum(len(row.observers) + row.more_observers for row in rows)
    text += f", {plural(observers, 'observer')}" if observers else ""
    text += ", ALARM NOSPACE" if any(row.v3 and row.v3.alarm for row in rows) else ""
    unchecked = [row for row in unknown if not row.is_disconnected]
    learners = [row for row in rows if row.is_learner]
    for label, named in (
        ("NOT CONNECTED", [row for row in unknown if row.is_disconnected]),
        ("unknown", [row for row in unchecked if row.url]),
        ("without a client URL", [row for row in unchecked if not row.url]),
        ("learner" if len(learners) == 1 else "learners", learners),
    ):
        if named:
            text += f", {len(named)} {label} ({', '.join(one_line(row.name) for row in named)})"
    return text


def format_table(rows: Sequence[MemberRow]) -> list[str]:
    return _align([COLUMNS, *(row.cells() for row in rows)])


def format_v3_table(rows: Sequence[MemberRow]) -> list[str]:
    """Return a blank line and the table of the members that serve v3; nothing if none does."""
    lines = [(one_line(row.name), *row.v3.cells()) for row in rows if row.v3 is not None]
    return ["", *_align([V3_COLUMNS, *lines])] if lines else []


def _align(lines: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in lines
    ]


def with_own_versions(rows: Sequence[MemberRow]) -> list[MemberRow]:
    """Replace the API version in each row with the version of kvraft, where it is known."""
    return [replace(row, version=row.own_version or row.version) for row in rows]


def fit_table(rows: Sequence[MemberRow], width: int) -> list[tuple[str, ...]]:
    """Return the header and the rows, with kvraft's versions, in the columns that fit `width`."""
    shown = [row.cells() for row in with_own_versions(rows)]
    columns = list(zip(COLUMNS, *shown, strict=True))
    for name in OPTIONAL_COLUMNS:
        if sum(max(map(len, column)) + COLUMN_GAP for column in columns) - COLUMN_GAP <= width:
            break
        columns = [column for column in columns if column[0] != name]
    return list(zip(*columns, strict=True))


def to_document(rows: Sequence[MemberRow]) -> dict[str, Any]:
    """Convert the rows to a JSON document."""
    members = [asdict(row) for row in rows if row.url]
    for member in members:
        for name in ("own_version", "is_learner", "is_followed", "is_disconnected"):
            del member[name]
        if member["v3"] is None:
            del member["v3"]
    return {"members": members, "summary": format_summary(rows)}
