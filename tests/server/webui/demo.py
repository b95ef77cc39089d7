"""A cluster with data for every view of the web UI.

`python -m tests.server.webui.demo` takes the manual's screenshots of it.
"""

import json
import shutil
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from urllib.request import Request, urlopen
from uuid import UUID

from kvraft.testing import Cluster

DOCS = Path(__file__).parents[3] / "docs"
FLEET = "/_coreos.com/fleet"
LIMITS = {"basket": 80, "retries": 3, "checkout": True, "regions": ["eu-west", "us-east"]}


def b64(data: str | bytes) -> str:
    return b64encode(data.encode() if isinstance(data, str) else data).decode()


def call(url: str, path: str, token: str = "", /, **message: object) -> dict:
    """Call the v3 JSON gateway."""
    headers = {"Authorization": token} if token else {}
    with urlopen(Request(f"{url}/{path}", json.dumps(message).encode(), headers)) as response:
        return json.load(response)


def put(url: str, key: str | bytes, value: str | bytes, lease: int = 0) -> None:
    call(url, "v3/kv/put", key=b64(key), value=b64(value), lease=lease)


def enqueue(url: str, name: str, lease: int, value: str = "") -> None:
    """Join the queue of a v3 lock or election, as `etcdctl lock` and `elect` do."""
    call(url, "v3/lease/grant", TTL=3600, ID=lease)
    put(url, f"{name}/{lease:x}", value, lease)


def take_python_locks(url: str) -> None:
    """Write the keys of a lock of aetcd, and of one of etcd3gw."""
    token = UUID("5c0f6a0a-e3b1-11f0-8de9-0242ac120002")
    for key, value, lease in (
        ("nightly-report", token.bytes, 0xA1),
        ("/locks/billing", str(token), 0xA2),
    ):
        call(url, "v3/lease/grant", TTL=3599, ID=lease)
        put(url, key, value, lease)


def fill_v2(cluster: Cluster) -> None:
    client = cluster.shared_client
    client.set("/config/shop/limits", json.dumps({**LIMITS, "basket": 50, "regions": ["eu-west"]}))
    client.set("/config/shop/limits", json.dumps(LIMITS))
    client.set("/config/shop/currency", "EUR")
    client.set("/config/log-level", "info")
    client.set("/features/new-checkout", "25%")
    for number in range(1, 8):
        address = {"host": f"10.0.3.{10 + number}", "port": 8080, "zone": f"eu-{number % 3 + 1}"}
        client.set(f"/services/web/web-{number}", json.dumps(address), ttl=600 * number)
    client.set("/services/db/primary", "10.0.4.2:5432")
    for pid, host in enumerate(("deploy-1", "deploy-2", "ci-runner"), 4211):
        holder = f"host={host} pid={pid} started=2026-01-12T09:30:00Z id={pid:032x}"
        client.set(f"/_locks/migration/{pid:020}", holder, ttl=900)
        client.set(f"/_elections/scheduler/{pid:020}", f"{pid:032x} worker-{pid % 10}", ttl=900)
    for number, unit in enumerate(("web@1", "web@2", "backup"), 1):
        machine, address = f"{0x2545F491 * number:08x}" * 4, f"192.168.0.{10 + number}"
        about = {"PublicIP": address, "Metadata": {"role": "worker"}}
        client.set(f"{FLEET}/machines/{machine}/object", json.dumps(about))
        client.set(f"{FLEET}/job/{unit}.service/object", "{}")
        client.set(f"{FLEET}/job/{unit}.service/target-state", "launched")
        states = ("failed", "failed") if unit == "backup" else ("active", "running")
        state = {"activeState": states[0], "subState": states[1], "machineState": {"ID": machine}}
        client.set(f"{FLEET}/states/{unit}.service/{machine}", json.dumps(state))
        lease = {"PublicIP": address, "BackendType": "vxlan"}
        client.set(f"/coreos.com/network/subnets/10.1.{number}.0-24", json.dumps(lease))


def fill_v3(url: str) -> None:
    for replicas, image in ((2, "shop:1.8"), (3, "shop:1.8"), (3, "shop:1.9")):
        spec = {"name": "shop", "replicas": replicas, "image": image, "ports": [8080]}
        put(url, "apps/shop/spec", json.dumps(spec))
    put(url, "apps/shop/owner", "team-checkout")
    put(
        url,
        "/registry/pods/shop-7d9f",
        b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12\xa4\x0b\n\tshop-7d9f" * 3,
    )
    for number in range(2):
        enqueue(url, "jobs/reindex", 0x694D8A1C22F0B105 + number)
        enqueue(url, "controller", 0x32698A1C22F0C311 + number, f"node-{number + 1}")
    add_v3_users(url)


def add_v3_users(url: str) -> None:
    """Add root, and alice who may read and write `apps/shop/`."""
    call(url, "v3/auth/role/add", name="shop")
    keys = {"permType": "READWRITE", "key": b64("apps/shop/"), "range_end": b64("apps/shop0")}
    call(url, "v3/auth/role/grant", name="shop", perm=keys)
    for user, role in (("root", "root"), ("alice", "shop")):
        call(url, "v3/auth/user/add", name=user, password="pw")
        call(url, "v3/auth/user/grant", user=user, role=role)


@contextmanager
def busy_cluster() -> Iterator[Cluster]:
    """Three members with observers, all demo data, one past failover, and background requests."""
    with Cluster(3, ui="edit", enable_v3=True, tick_ms=100) as cluster:
        cluster.kill("m1")
        cluster.wait_leader()
        cluster.restart("m1")
        for _ in range(2):
            cluster.add_observer()
        fill_v2(cluster)
        fill_v3(cluster.urls[1])
        stop, client, rng = threading.Event(), cluster.client(), Random(1)

        def send_requests() -> None:
            while not stop.wait(rng.uniform(0, 0.3)):
                client.set(f"/sessions/{rng.getrandbits(32):08x}", "active", ttl=600)
                for _ in range(rng.randrange(20, 60)):
                    client.get("/config/log-level")

        thread = threading.Thread(target=send_requests)
        thread.start()
        try:
            yield cluster
        finally:
            stop.set()
            thread.join()


def take_screenshots() -> None:
    from playwright.sync_api import sync_playwright

    with busy_cluster() as cluster, sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(viewport={"width": 1280, "height": 680})
        page.goto(f"{cluster.urls[0]}/ui/#/config/shop/limits")
        page.get_by_text("Earlier values").click()
        page.get_by_role("button", name="Diff").click()
        page.get_by_text("The list begins").wait_for()
        page.get_by_text("follower (this member)").wait_for()
        page.screenshot(path=DOCS / "web-ui-keys.png")
        page.goto(f"{cluster.urls[0]}/ui/#/services/web/")
        page.get_by_role("link", name="Overview").click()
        page.wait_for_timeout(30_000)  # for the charts
        cut_off = page.locator("#overview").evaluate("(box) => box.scrollHeight - box.clientHeight")
        page.set_viewport_size({"width": 1280, "height": 680 + cut_off})
        page.screenshot(path=DOCS / "web-ui.png")


if __name__ == "__main__":
    take_screenshots()
