"""The jobs of `calls`. Each prepares its input, runs the measured program last, and checks it."""

import base64
import contextlib
import http.client
import json
import random
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from benchmarks.calls_bench import OURS, ROOT, WORDS, Bench, check, wait_for
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import FORM, LOCALHOST, Member, Observer, Proxy, call, free_ports
from kvraft.client.job_record import JOBS, JobRecord
from kvraft.client.lock import LOCKS
from kvraft.layers.fleet import records, unit_file
from kvraft.layers.fleet.model import Machine, UnitState

type Requests = list[tuple[str, str, str]]  # methods, paths and bodies

CLIENT: Final = Path(__file__).with_name("calls_client.py")
ROLES: Final = 5
PASSWORD: Final = {"Authorization": "Basic " + base64.b64encode(b"root:secret").decode()}
TXN_OPERATIONS: Final = 100
TEMPLATE: Final = """\
{{range $service := lsdir "/"}}upstream {{$service}} {
{{range gets (printf "/%s/*" $service)}}  # {{base .Key}}
{{range $name, $url := json .Value}}  server {{$name}} {{$url}};
{{end}}{{end}}}
{{end}}"""


def stored(b: Bench) -> Member:
    return b.member(Bench.fill)


def count_keys(member: Member, root: str) -> int:
    def leaves(node: Mapping[str, Any]) -> int:
        return sum(map(leaves, node.get("nodes", ()))) + ("value" in node)

    return leaves(member.call("GET", f"/v2/keys{root}?recursive=true").body.get("node", {}))


def check_keys(b: Bench, member: Member, root: str) -> None:
    check(count_keys(member, root) == b.size.number, f"all keys in {root}")


def send(url: str, requests: Requests, headers: Mapping[str, str] = {}, at_once: int = 8) -> None:
    """Send requests over persistent connections; all must succeed."""
    remaining = iter(requests)

    def work(_: int) -> None:
        with contextlib.closing(http.client.HTTPConnection(urlsplit(url).netloc)) as connection:
            for method, path, body in remaining:
                connection.request(method, path, body, {"Content-Type": FORM, **headers})
                response = connection.getresponse()
                text = response.read()
                check(response.status < 300, f"success of {method} {path}, not {text[:200]!r}")

    with ThreadPoolExecutor(at_once) as pool:
        list(pool.map(work, range(at_once)))


def writes(root: str, values: Mapping[str, str]) -> Requests:
    return [("PUT", f"/v2/keys{root}/{k}", urlencode({"value": v})) for k, v in values.items()]


def reads(b: Bench) -> Requests:
    return [("GET", f"/v2/keys{ROOT}/{key}", "") for key in b.values]


def flat(b: Bench) -> dict[str, str]:
    return {key.replace("/", "-"): value for key, value in b.values.items()}


def follow(b: Bench, daemon: Daemon, root: str, has: Callable[[str], object] | None = None) -> None:
    """Measure a started watcher of `root` while the keys are written one by one."""
    has = has or (lambda name: name.encode() in daemon.log_file.read_bytes())
    values = flat(b)
    wait_for(daemon, "the watcher has the first key", lambda: has("first"))
    with b.measuring(daemon):
        send(b.member().client_url, writes(root, values), at_once=1)
        wait_for(daemon, "the watcher has the last key", lambda: has([*values][-1]))


def new_watched(b: Bench) -> tuple[str, int]:
    """A new directory with the key `first`, and the index before that key."""
    root = b.new_key()
    response = b.member().call("PUT", f"/v2/keys{root}/first", {"value": "{}"})
    return root, response.body["node"]["modifiedIndex"] - 1


# --- kvraftctl --------------------------------------------------------------------------


def ctl(b: Bench, member: Member) -> tuple[str, ...]:
    program = "kvraftctl" if b.side == OURS else "etcdctl"
    return program, f"--endpoints={member.client_url}", "--timeout=60s", "--total-timeout=60s"


def get(b: Bench) -> None:
    ((key, value),) = b.values.items()
    check(b.run(*ctl(b, stored(b)), "get", f"{ROOT}/{key}") == f"{value}\n", "the value")


def get_json(b: Bench) -> None:
    ((key, value),) = b.values.items()
    text = b.run(*ctl(b, stored(b)), "-o", "json", "get", f"{ROOT}/{key}")
    check(json.loads(text)["node"]["value"] == value, "the value")


def set_(b: Bench) -> None:
    (value,) = b.values.values()
    check(b.run(*ctl(b, b.member()), "set", b.new_key(), stdin=value) == f"{value}\n", "the value")


def ls(b: Bench) -> None:
    text = b.run(*ctl(b, stored(b)), "ls", "--recursive", "--sort", ROOT)
    check(text.count(f"{ROOT}/") > b.size.number, "all keys")


def rm(b: Bench) -> None:
    b.fill(b.member(), root := b.new_key())
    b.run(*ctl(b, b.member()), "rm", "--recursive", root)
    check(not count_keys(b.member(), root), "no keys")


def watch(b: Bench) -> None:
    root, index = new_watched(b)
    words = "watch", "--forever", "--recursive", f"--after-index={index}", root
    with b.daemon(*ctl(b, b.member()), *words) as daemon:
        follow(b, daemon, root)


def exec_watch(b: Bench) -> None:
    root, index = new_watched(b)
    # This command skips the first change after the index, in etcdctl too.
    words = "exec-watch", "--recursive", f"--after-index={index - 1}", "--", root
    with b.daemon(*ctl(b, b.member()), *words, "--", "printenv", "ETCD_WATCH_KEY") as daemon:
        follow(b, daemon, root)


def export(b: Bench) -> str:
    text = b.run(*ctl(b, stored(b)), "export", ROOT)
    check(text.count('"value"') == b.size.number, "all keys")
    return text


def import_json(b: Bench) -> None:
    b.run(*ctl(b, b.member()), "import-json", "--to", root := b.new_key(), "-", stdin=export(b))
    check_keys(b, b.member(), root)


def import_snapshot(b: Bench) -> None:
    root = b.new_key()
    keys = {name: {"Path": f"{root}/{name}", "Value": value} for name, value in flat(b).items()}
    tree = {"Path": "/", "Children": {root[1:]: {"Path": root, "Children": keys}}}
    b.run(*ctl(b, b.member()), "import", "--snap", b.file({"Root": tree}))
    check_keys(b, b.member(), root)


def load(b: Bench) -> None:
    b.fill(b.member(), root := b.new_key())
    check_keys(b, b.member(), root)


def load_delete(b: Bench) -> None:
    b.fill(b.member(), root := b.new_key())
    b.run(*ctl(b, b.member()), "load", "--layout=tree", "--delete", b.file({"kept": "1"}), root)
    check(count_keys(b.member(), root) == 1, "one key")


def diff(b: Bench) -> None:
    copy = b.member(fill_copy)
    b.run("kvraftctl", "diff", stored(b).client_url, copy.client_url)  # fails if they differ


def fill_copy(b: Bench, member: Member) -> None:
    b.fill(member)


def sync(b: Bench) -> None:
    source, target = stored(b), b.member()
    target.call("DELETE", f"/v2/keys{ROOT}?recursive=true")
    b.run("kvraftctl", "sync", "--once", "--prefix", ROOT, source.client_url, target.client_url)
    check_keys(b, target, ROOT)


def add_users(b: Bench, member: Member) -> None:
    """Users who share a few roles; the size in bytes is that of a role."""
    rng, roles = random.Random(0), [f"role-{n}" for n in range(ROLES)]
    for role in roles:
        paths = [f"/{rng.choice(WORDS)}/team-{n:06}/*" for n in range(b.size.bytes // 48 + 1)]
        document = {"role": role, "permissions": {"kv": {"read": paths, "write": paths}}}
        send(member.client_url, [("PUT", f"/v2/auth/roles/{role}", json.dumps(document))])
    users = [{"user": f"user-{n}", "password": "p", "roles": roles} for n in range(b.size.number)]
    send(member.client_url, [("PUT", f"/v2/auth/users/{u['user']}", json.dumps(u)) for u in users])


def list_names(b: Bench, kind: str) -> None:
    text = b.run(*ctl(b, b.member(add_users)), kind, "list")
    check(text.count(f"{kind}-") == {"user": b.size.number, "role": ROLES}[kind], "all names")


def add_locks(b: Bench, member: Member) -> None:
    """The keys of other locks' holders."""
    send(member.client_url, writes(LOCKS, {f"job-{n}/1": "host" for n in range(b.size.number)}))


def lock(b: Bench, *options: str) -> None:
    member, words = b.member(add_locks), (b.new_key()[1:], "--", "echo", "held")
    if b.side == OURS:
        text = b.run(*ctl(b, member), "lock", *options, *words)
    else:
        text = b.run("etcdctl", f"--endpoints={member.client_url}", "lock", *words, api=3)
    check(text == "held\n", "the command's output")


def once_per(b: Bench) -> None:
    lock(b, "--once-per=1h")


def top(b: Bench) -> None:
    check("leader" in b.run(*ctl(b, stored(b)), "top", "--once", "--interval=100ms"), "the leader")


def failed_queue(b: Bench, *words: str) -> str:
    """Run `kvraftctl queue` on a new queue, all of whose jobs have failed."""
    jobs = {name: JobRecord(value, 5, True, "Error").text() for name, value in flat(b).items()}
    b.fill(b.member(), (root := b.new_key()) + JOBS, jobs)
    return b.run(*ctl(b, b.member()), "queue", *words, root)


def queue_stats(b: Bench) -> None:
    check(json.loads(failed_queue(b, "stats", "--json"))["failed"] == b.size.number, "all jobs")


def queue_failed(b: Bench) -> None:
    check(failed_queue(b, "failed").count("Error") == b.size.number, "all jobs")


def queue_requeue(b: Bench) -> None:
    check(failed_queue(b, "requeue", "--all").count(JOBS) == b.size.number, "all jobs")


# --- the Python client ------------------------------------------------------------------


def python(b: Bench, job: str, url: str = "", root: str = ROOT) -> None:
    done, seconds = b.run("python", "-P", CLIENT, b.side, job, url, root, b.file(b.values)).split()
    check(int(done) == b.size.number, f"{b.size.number} results, not {done}")
    b.usage["cpu_ms"] = 1000 * float(seconds)


def client_reads(b: Bench, job: str) -> None:
    python(b, job, stored(b).client_url)


def client_writes(b: Bench, job: str) -> None:
    python(b, job, b.member().client_url, b.new_key())


def client_backlog(b: Bench) -> None:
    send(b.member().client_url, writes(root := b.new_key(), b.values))
    python(b, "backlog", b.member().client_url, root)


def client_mapping(b: Bench, job: str) -> None:
    b.fill(b.member(), root := b.new_key(), flat(b))
    python(b, job, b.member().client_url, root)


def client_follows(b: Bench, job: str) -> None:
    root, index = new_watched(b)
    words = b.side, job, b.member().client_url, root, b.file({"index": index})
    with b.daemon("python", "-P", CLIENT, *words) as daemon:
        follow(b, daemon, root)


# --- confd, fleet and discovery ---------------------------------------------------------


def confd_command(b: Bench, member: Member, root: str, text: str) -> tuple[list[str], Path]:
    """The command for one resource with this template, and the file that it writes."""
    directory = b.new_directory()
    resource = f'[template]\nsrc = "t"\ndest = "{directory}/out"\nkeys = ["/"]\n'
    for name, content in (("conf.d/r.toml", resource), ("templates/t", text), ("confd.toml", "")):
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(content)
    flags = [f"-confdir={directory}", f"-config-file={directory}/confd.toml", f"-prefix={root}"]
    return ["kvraft-confd", f"-node={member.client_url}", *flags], directory / "out"


def confd(b: Bench) -> tuple[list[str], Path]:
    command, file = confd_command(b, stored(b), ROOT, TEMPLATE)
    b.run(*command, "-onetime")
    check(file.read_bytes().count(b"#") == b.size.number, "all keys")
    return command, file


def confd_diff(b: Bench) -> None:
    command, file = confd(b)
    file.write_bytes(file.read_bytes().replace(b"0 {\n", b"0 { changed\n"))
    check("changed" in b.run(*command, "-onetime", "-noop", "-diff"), "the changed lines")


def confd_watch(b: Bench) -> None:
    root, _ = new_watched(b)
    command, file = confd_command(b, b.member(), root, '{{range gets "/*"}}{{.}}\n{{end}}')
    with b.daemon(*command, "-watch") as daemon:
        follow(b, daemon, root, lambda name: name.encode() in file.read_bytes())


def unit_texts(b: Bench) -> Iterator[tuple[str, str]]:
    """Units that fit only the machines of `new_fleet`, so that none of them runs."""
    for number, value in enumerate(b.values.values()):
        rules = "MachineMetadata=role=web\nConflicts=%p@*"
        variables = "".join(f"Environment=URL={url}\n" for url in json.loads(value).values())
        text = f"[Service]\n{variables}ExecStart=/bin/true\n[X-Fleet]\n{rules}\n"
        yield f"s{number % 10}@{number}.service", text


def new_fleet(b: Bench, *, is_running: bool) -> str:
    """Write a registry with a machine for every five units, and return its prefix."""
    hosts = [Machine(f"{n:032x}", "", {"role": "web"}) for n in range(b.size.number // 5 + 1)]
    keys = {f"machines/{host.id}/object": records.encode_machine(host) for host in hosts}
    for number, (name, text) in enumerate(unit_texts(b)):
        file, host = unit_file.parse(text), hosts[number // 5].id
        keys[f"unit/{file.hash}"] = records.encode_content(file)
        keys[f"job/{name}/object"] = records.encode_job(name, file.hash)
        keys[f"job/{name}/target-state"] = "launched"
        if is_running:
            state = UnitState(name, host, "loaded", "active", "running", file.hash)
            keys[f"job/{name}/target"] = host
            keys[f"states/{name}/{host}"] = records.encode_state(state)
    b.fill(b.member(), root := b.new_key(), keys)
    return root


def fleetctl(b: Bench, root: str, *words: object) -> str:
    store = f"--endpoint={b.member().client_url}", f"--etcd-key-prefix={root}"
    return b.run("kvraft-fleetctl", "--driver=etcd", "--request-timeout=60", *store, *words)


def fleet_list(b: Bench, command: str) -> None:
    text = fleetctl(b, new_fleet(b, is_running=True), command)
    check(text.count(".service") == b.size.number, "all units")


def fleet_submit(b: Bench) -> None:
    directory, root = b.new_directory(), b.new_key()
    for name, text in unit_texts(b):
        (directory / name).write_text(text, "utf-8")
    fleetctl(b, root, "submit", *directory.iterdir())
    check_keys(b, b.member(), f"{root}/unit")


def fleetd(b: Bench) -> None:
    root, directory, member = new_fleet(b, is_running=False), b.new_directory(), b.member()
    (directory / "fleet.conf").touch()
    store = f"-etcd-servers={member.client_url}", f"-etcd-key-prefix={root}"
    files = f"-config={directory}/fleet.conf", f"-units-directory={directory}/units"
    machine = "-unit-backend=process", "-machine-id=engine", f"-public-ip={LOCALHOST}"
    last = f"{root}/job/{max(name for name, _ in unit_texts(b))}/target"
    with b.daemon("kvraft-fleetd", *store, *files, *machine) as daemon, b.measuring(daemon):
        # Polling one key costs the member less.
        wait_for(daemon, "the last unit is placed", lambda: count_keys(member, last))
        placed = 3 * b.size.number
        wait_for(daemon, "all are placed", lambda: count_keys(member, f"{root}/job") == placed)


def discovery(b: Bench) -> None:
    """New clusters of three members each."""
    address = f"{LOCALHOST}:{free_ports(1)[0]}"
    url, store = f"http://{address}", b.member().client_url
    flags = f"--addr={address}", f"--host={url}", f"--etcd={store}", "--new-per-minute=0"
    with b.daemon("kvraft-discovery", *flags) as daemon:
        wait_for(daemon, "discovery serves", lambda: call(url, "GET", "/health").status == 200)
        with b.measuring(daemon):
            for _ in range(b.size.number):
                token = urlsplit(call(url, "GET", "/new?size=3").body.decode()).path
                for n in range(3):
                    peer = {"value": f"m{n}=http://10.0.0.{n}:2380"}
                    call(url, "PUT", f"{token}/{n:x}?prevExist=false", peer)
                check(len(call(url, "GET", token).body["node"]["nodes"]) == 3, "three members")


# --- servers ----------------------------------------------------------------------------


@contextlib.contextmanager
def started(server: Member) -> Iterator[None]:
    server.start()
    try:
        yield
    finally:
        server.kill()


def proxy(b: Bench, method: str) -> None:
    member, root = stored(b) if method == "GET" else b.member(), b.new_key()
    requests = reads(b) if method == "GET" else writes(root, b.values)
    command = b.servers.commands[OURS if b.side == OURS else "etcd"]
    with started(server := Proxy(b.new_directory(), member.initial_cluster, command=command)):
        server.wait_ready()
        with b.measuring(server):
            send(server.client_url, requests)


def new_observer(b: Bench, member: Member) -> Observer:
    client_port, peer_port = free_ports(2)
    observer = Observer(member.command, "observer", b.new_directory(), (client_port, peer_port))
    observer.initial_cluster, observer.extra_flags = member.initial_cluster, member.extra_flags
    return observer


def observer_reads(b: Bench) -> None:
    with started(observer := new_observer(b, stored(b))), b.measuring(observer):
        observer.wait_ready()
        send(observer.client_url, reads(b))


def enable_auth(_: Bench, member: Member) -> None:
    root = json.dumps({"user": "root", "password": "secret"})
    send(member.client_url, [("PUT", "/v2/auth/users/root", root)])
    send(member.client_url, [("PUT", "/v2/auth/enable", "")])
    send(member.client_url, [("PUT", "/v2/keys/key", "value=1")], PASSWORD)


def listings(b: Bench, count: int) -> None:
    """As a client that polls: the member has served the same listing before."""
    check_keys(b, member := stored(b), ROOT)
    request = "GET", f"/v2/keys{ROOT}?recursive=true&sorted=true", ""
    with b.measuring(member):
        send(member.client_url, [request] * count, at_once=1)


def password(b: Bench) -> None:
    with b.measuring(member := b.member(enable_auth)):
        send(member.client_url, [("GET", "/v2/keys/key", "")] * b.size.number, PASSWORD)


# --- backup and restore -----------------------------------------------------------------


def fill_v3(b: Bench, member: Member) -> None:
    puts = [
        {"requestPut": {"key": encoded(f"{ROOT}/{key}"), "value": encoded(value)}}
        for key, value in b.values.items()
    ]
    parts = [puts[n : n + TXN_OPERATIONS] for n in range(0, len(puts), TXN_OPERATIONS)]
    send(member.client_url, [("POST", "/v3/kv/txn", json.dumps({"success": p})) for p in parts])


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def check_size(b: Bench, directory: Path) -> None:
    """Files may be compressed, but random digits are not free."""
    size = sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
    check(size > b.size.number * b.size.bytes // 10, f"the data in {directory}")


def backup(b: Bench) -> Path:
    """Of v3 keys, because etcd's snapshots have no others."""
    endpoint, file = f"--endpoints={b.member(fill_v3).client_url}", b.new_directory() / "backup"
    if b.side == OURS:
        b.run("kvraft", "backup", endpoint, "--out", file)
    else:
        b.run("etcdctl", endpoint, "snapshot", "save", file, api=3)
    check_size(b, file.parent)
    return file


def restore(b: Bench) -> None:
    command = ("kvraft",) if b.side == OURS else ("etcdutl", "snapshot")
    b.run(*command, "restore", backup(b), "--data-dir", data := b.new_directory() / "data")
    check_size(b, data)


def fill_and_stop(b: Bench, member: Member) -> None:
    b.fill(member)
    member.terminate()


def backup_directory(b: Bench) -> None:
    """Of a stopped member, because etcdutl needs that."""
    member, copy = b.member(fill_and_stop), b.new_directory() / "copy"
    program = "kvraftctl" if b.side == OURS else "etcdutl"
    b.run(program, "backup", "--data-dir", member.data_dir, "--backup-dir", copy)
    check_size(b, copy)


def restore_keys(b: Bench) -> None:
    file, target = b.new_directory() / "backup", b.member()
    b.run("kvraft", "backup", f"--endpoints={stored(b).client_url}", "--out", file)
    target.call("DELETE", f"/v2/keys{ROOT}?recursive=true")
    b.run("kvraft", "restore-keys", f"--endpoints={target.client_url}", "--api=v2", file, ROOT)
    check_keys(b, target, ROOT)
