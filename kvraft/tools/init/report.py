"""What `kvraft init` prints: the next steps, and the expiry dates. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import date

from kvraft.tools.init.cluster import Cluster
from kvraft.tools.init.contents import peer_url
from kvraft.tools.init.plan import CAS, PUSH, Inputs, certificates, successor


def join_steps(
    cluster: Cluster, root: str, added: Iterable[str], old_hosts: Mapping[str, str]
) -> Iterator[str]:
    """Yield how to register and start each added or replaced member."""
    for name in added:
        host = cluster.members[name]
        join = f"{name} will join the running cluster, which requires kvraftctl member add"
        if old_hosts.get(name, host) == host:
            yield join
        else:
            update = f"kvraftctl member update --name {name} {peer_url(host)}"
            yield f"if {name} moves with its data, run {update}"
            yield f"otherwise {join}"
        yield f"then start it with {root}/{PUSH} --start {name}"


def copy_steps(
    cluster: Cluster, root: str, paths: Collection[str], *, restart: bool
) -> Iterator[str]:
    """Yield what to do with each directory in which one of `paths` has changed."""
    if any(path.partition("/")[0] in cluster.machines() for path in paths):
        then = " --restart, which restarts one machine at a time" if restart else ""
        yield f"run {root}/{PUSH}{then}"
    for name in cluster.client_directories():
        if name != "admin" and any(path.startswith(f"{name}/") for path in paths):
            place = "/etc/prometheus, and reload it" if name == "prometheus" else "its application"
            yield f"copy {root}/{name} to {place}"
    if "admin.env" in paths:
        yield f"load {root}/admin.env again"


def ca_step(cluster: Cluster, root: str, *, has_dropped: bool) -> Iterator[str]:
    """Yield the state of a CA's replacement; in full, since an earlier run may have crashed."""
    users = "all members" if cluster.new_cas == ["members"] else "all members and clients"
    then = f"once {users} have loaded their files, run: kvraft init {root}"
    if cluster.uses_new_cas:
        yield f"step 2 of 3: the certificates are from the new CA; {then} --drop-old-ca"
        yield (
            f"before step 3, run {root}/{PUSH} --restart and check every application, "
            "because open connections hide outdated files"
        )
    elif cluster.new_cas:
        yield f"step 1 of 3: the old and the new CA are trusted; {then} --use-new-ca"
    elif has_dropped:
        yield (
            f"step 3 of 3: no old CA is trusted; {root}/{PUSH} shuts the old keys out, and closes "
            "their connections"
        )


def expiry(cluster: Cluster, inputs: Inputs) -> tuple[list[str], list[str]]:
    """Return a line for each expiry date, and warnings about clients that expire first."""
    signers = [successor(ca) if ca in cluster.new_cas else ca for ca in CAS]
    ends: dict[str, date] = {}
    for stem in (*(one.stem for one in certificates(cluster)), *(f"ca/{ca}" for ca in signers)):
        if found := inputs.summarize(inputs.read(f"{stem}.pem") or b""):
            owner = stem if stem.startswith("ca/") else stem.rpartition("/")[0].removesuffix("/tls")
            ends[owner] = min(found.end.date(), ends.get(owner, date.max))
    lines = [
        f"valid until {day}: {', '.join(owner for owner in ends if ends[owner] == day)}"
        for day in sorted(set(ends.values()))
    ]
    alerted = min((ends[name] for name in cluster.members if name in ends), default=date.min)
    warnings = [
        f"{name} expires on {ends[name]}, before the members on {alerted}, and no alert announces "
        "that; run --renew with the members' --days"
        for name in cluster.client_directories()
        if ends.get(name, date.max) < alerted
    ]
    return lines, warnings
