"""kube-apiserver keeps its objects in three members.

ConfigMaps are served from its watch cache, which depends on watches and progress requests. Secrets
have no cache here, so each of their lists and watches reaches a member.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest
import yaml

from jepsen_like.cluster.members import Member, wait_until
from tests.system.integration.conftest import StartCluster
from tests.system.packaging.files import KUBERNETES, manifests, pod_specs
from tests.system.v3_clients.apiserver import CACHED, UNCACHED, ApiServer, Object, version_of
from tests.system.v3_clients.support import TIMEOUT_S, StartProgram, gateway

pytestmark = [pytest.mark.v3clients, pytest.mark.timeout(1200)]

DEFINITIONS: Final = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
WIDGETS: Final = "/apis/example.test/v1/widgets"
SCHEMA: Final = {"openAPIV3Schema": {"type": "object"}}
WIDGET_SPEC: Final = {
    "group": "example.test",
    "scope": "Cluster",
    "names": {"plural": "widgets", "kind": "Widget"},
    "versions": [{"name": "v1", "served": True, "storage": True, "schema": SCHEMA}],
}
LEADER_KILLS: Final = 10
WRITES_PER_STEP: Final = 10  # while a member is down, and again once it is back
FIRST, LAST = "object-000000", "object-last"


class Writer:
    """Creates and reads objects one after another, and finally the object `LAST`."""

    def __init__(self, server: ApiServer, path: str) -> None:
        self._server, self.path = server, path
        self.created: list[Object] = []
        self.may_retry, self.stopping = True, False

    def run(self) -> None:
        try:
            while not self.stopping:
                self._create(f"object-{len(self.created):06}")
        finally:
            self._create(LAST)  # ends the watch

    def _create(self, name: str) -> None:
        if self.may_retry:
            body = self._server.create(self.path, name)
            conflict = body["kind"] == "Status"
            self.created.append(self._server.get(f"{self.path}/{name}") if conflict else body)
            return
        written = self._server.call("POST", self.path, {"metadata": {"name": name}})
        read = self._server.call("GET", f"{self.path}/{name}")
        assert (written.status, read.status, read.body) == (201, 200, written.body), written
        self.created.append(written.body)

    def watch(self, version: str) -> list[tuple[str, Object]]:
        events = []
        with closing(self._server.watch(self.path, version)) as watch:
            for kind, found in watch:
                events.append((kind, found))
                if kind == "ERROR" or found["metadata"]["name"] == LAST:
                    break
        return events


def check_restarts(server: ApiServer) -> None:
    """Kill the leader repeatedly amid writes, then restart each member, which fails no request.

    Watches see each object once, in order, and nothing else.
    """

    def wait_for_writes() -> None:
        goals = [len(writer.created) + WRITES_PER_STEP for writer in writers]

        def reached() -> bool:
            errors = [future.exception() for future in writing + watching if future.done()]
            assert not errors
            return all(len(one.created) >= goal for one, goal in zip(writers, goals, strict=True))

        wait_until("objects are created", reached, TIMEOUT_S)

    def restart(member: Member) -> None:
        wait_for_writes()
        member.start()
        member.wait_ready()
        wait_for_writes()

    writers = [Writer(server, path) for path in (CACHED, UNCACHED)]
    with ThreadPoolExecutor(2 * len(writers)) as pool:
        watching = [pool.submit(one.watch, version_of(server.get(one.path))) for one in writers]
        writing = [pool.submit(one.run) for one in writers]
        try:
            wait_for_writes()
            for _ in range(LEADER_KILLS):
                (leader := server.cluster.leader()).kill()
                restart(leader)
            for writer in writers:
                writer.may_retry = False
            wait_for_writes()
            for member in server.cluster.members:
                member.terminate()
                restart(member)
        finally:
            for writer in writers:
                writer.stopping = True
    for writer, written, watched in zip(writers, writing, watching, strict=True):
        written.result()
        assert watched.result() == [("ADDED", one) for one in writer.created]
        assert server.get(writer.path)["items"] == [stored(one) for one in writer.created]
        print(f"{writer.path}: {len(writer.created)} objects")


def stored(found: Object) -> Object:
    """Return an object as a list has it."""
    return {name: value for name, value in found.items() if name not in ("kind", "apiVersion")}


def check_conflicts(server: ApiServer, path: str) -> None:
    old = server.get(one := f"{path}/{FIRST}")
    watch = server.watch(path, version_of(server.get(path)))
    assert server.call("POST", path, {"metadata": {"name": FIRST}}).status == 409
    old["metadata"]["labels"] = {"writer": "one"}
    new = server.retry("PUT", one, old, 200)
    old["metadata"]["labels"] = {"writer": "two"}
    assert server.call("PUT", one, old).body["reason"] == "Conflict"
    server.retry("DELETE", one, None, 200)
    assert next(watch) == ("MODIFIED", new)
    kind, deleted = next(watch)
    assert (kind, deleted["metadata"]["labels"]) == ("DELETED", {"writer": "one"})
    watch.close()


def check_paging(server: ApiServer, path: str) -> None:
    """All pages show the revision of the first."""
    expected = server.get(path)["items"]
    page = server.get(f"{path}?limit=7")
    assert page["metadata"]["remainingItemCount"] == len(expected) - 7
    server.create(path, "z-too-late")
    server.retry("DELETE", f"{path}/{LAST}", None, 200)
    items = page["items"]
    while token := page["metadata"].get("continue"):
        page = server.get(f"{path}?limit=70&continue={token}")
        items += page["items"]
    assert items == expected


def test_kube_apiserver_keeps_its_objects_through_failovers_and_restarts(
    start_cluster: StartCluster, start_program: StartProgram, tmp_path: Path
) -> None:
    cluster = start_cluster(3, "--snapshot-count=150")  # restart from a snapshot and a log
    server = ApiServer(cluster, start_program, tmp_path)
    server.start("--etcd-compaction-interval=0")
    check_restarts(server)
    for path in (CACHED, UNCACHED):
        check_conflicts(server, path)
        check_paging(server, path)
    server.create(DEFINITIONS, "widgets.example.test", spec=WIDGET_SPEC)
    server.create(WIDGETS, "one", apiVersion="example.test/v1", kind="Widget")

    paths = (CACHED, UNCACHED, WIDGETS, "/apis/rbac.authorization.k8s.io/v1/roles")
    before = [server.get(path)["items"] for path in paths]
    assert all(before)
    page = server.get(f"{UNCACHED}?limit=7")
    server.kill()  # or its caches could hide a loss
    cluster.kill()
    cluster.start()
    server.start("--etcd-compaction-interval=1s")
    assert [server.get(path)["items"] for path in paths] == before

    rest = f"{UNCACHED}?continue={page['metadata']['continue']}"
    assert server.retry("GET", rest, None, 410)["reason"] == "Expired"
    for member in cluster.members:
        found = gateway(member, "kv/range", key=b"any", revision=version_of(page))
        assert found["message"].endswith("required revision has been compacted")
    assert [server.get(path)["items"] for path in paths] == before


def test_our_manifests_are_valid_and_restricted(
    start_cluster: StartCluster, start_program: StartProgram, tmp_path: Path
) -> None:
    server = ApiServer(start_cluster(1), start_program, tmp_path)
    server.start()
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    server.create("/api/v1/namespaces", "", metadata={"name": "store", "labels": labels})
    server.create("/api/v1/namespaces/store/serviceaccounts", "default")

    def post(found: Object, status: int) -> Object:
        group = "api" if found["apiVersion"] == "v1" else "apis"
        plural = f"{found['kind'].lower()}s".replace("policys", "policies")
        path = f"/{group}/{found['apiVersion']}/namespaces/store/{plural}"
        return server.retry("POST", f"{path}?fieldValidation=Strict&dryRun=All", found, status)

    names = ("backup-claim.yaml", "network-policy.yaml", "recovery.yaml")
    others = (KUBERNETES / name for name in names)
    for found in [*manifests(), *(yaml.safe_load(file.read_text()) for file in others)]:
        post(found, 201)
        assert "unknown field" in post({**found, "spec": {"typo": 1}}, 400)["message"]
    # Pod Security is enforced on pods, not on their templates. The StatefulSet adds the volume.
    claim = {"name": "data", "persistentVolumeClaim": {"claimName": "data-kvraft-0"}}
    for spec in pod_specs():
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}}
        post({**pod, "spec": {"volumes": [claim], **spec}}, 201)
        unrestricted = {"volumes": [claim], **spec, "securityContext": {}}
        assert "violates PodSecurity" in post({**pod, "spec": unrestricted}, 403)["message"]
