"""The manifests on Kubernetes, with the commands and the steps of the manual.

The tests share one installation, and each leaves three healthy members.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import pytest
import yaml

from tests.system.packaging.containers import (
    NAME,
    TIMEOUT_S,
    WRITER,
    Shell,
    from_manual,
    longest_outage_s,
)

# The first test may also install Kubernetes, and build the image.
pytestmark = [pytest.mark.image, pytest.mark.timeout(1800)]

KUBECTL: Final = f"kubectl -n {NAME}"
PODS: Final = "pods -l app.kubernetes.io/name=kvraft"
IN_FIRST_POD: Final = f"{KUBECTL} exec kvraft-0 --"
SERVICE: Final = "http://kvraft.NAMESPACE"
# Two writes may time out, after 2 s each, until the Service has dropped a stopped pod.
MAX_OUTAGE_S: Final = 5


def manual(start: str) -> str:
    return from_manual("kubernetes.md", start).replace("NAMESPACE", NAME)


class Installation:
    """The manifests in the namespace NAME. `keys` has all acknowledged writes."""

    def __init__(self, shell: Shell) -> None:
        self.shell, self.do = shell, shell.do
        self.manifests = shell.clone / "packaging/kubernetes"
        self.keys: set[str] = set()

    def edit(self, file: str, old: str, new: str) -> None:
        text = (self.manifests / file).read_text()
        assert old in text
        (self.manifests / file).write_text(text.replace(old, new))

    def apply(self) -> None:
        self.do(manual("kubectl apply -n"))

    def update(self) -> str:
        self.apply()
        return self.do(manual("packaging/kubernetes/rollout.sh"))

    def scale(self, replicas: int) -> None:
        self.do(f"{KUBECTL} scale statefulset kvraft --replicas={replicas}")
        self.shell.wait_for(f"test $({KUBECTL} get {PODS} -o name | wc -l) = {replicas}")

    def members(self, count: int = 3) -> dict[str, str]:
        """Wait until this many pods are ready, and return the members' IDs by name."""
        names = [f"kvraft-{number}" for number in range(count)]
        self.shell.wait_for(f"{KUBECTL} wait --for=condition=Ready pod {' '.join(names)}")
        listing = f"{IN_FIRST_POD} kvraftctl --no-sync member list"
        self.shell.wait_for(f"test $({listing} | grep -c clientURLs=http) = {count}")
        found = re.findall(r"^(\w+)\S*: (?:name=(\S+))?", self.do(listing), re.MULTILINE)
        assert sorted(name for _, name in found) == names
        return {name: member_id for member_id, name in found}

    def assert_no_write_is_lost(self, count: int = 3) -> None:
        for name in self.members(count):
            self.shell.assert_stored(self.keys, f"{KUBECTL} exec {name} --")
            assert self.do(f"{KUBECTL} exec {name} -- etcdctl get color") == "color\nblue"

    @contextmanager
    def under_writes(self, count: int = 3) -> Iterator[None]:
        """Write to both APIs through the Service meanwhile; then check this many members."""
        pod = yaml.safe_load((self.manifests / "recovery.yaml").read_text())
        pod["metadata"]["name"] = "writer"
        (container,) = pod["spec"]["containers"]
        url = manual(SERVICE)
        container["command"] = ["python3", "-c", WRITER, "1", url, f"{url}/v3"]
        del container["volumeMounts"], pod["spec"]["volumes"]
        self.do(f"{KUBECTL} create -f -", json.dumps(pod))
        try:
            self.shell.acknowledged(f"{KUBECTL} logs writer")
            yield
            self.members(count)
            self.keys |= self.shell.acknowledged(f"{KUBECTL} logs writer")
        finally:
            self.do(f"{KUBECTL} delete pod writer")
        self.assert_no_write_is_lost(count)

    def recover(self, command: str, *, backup: str = "") -> None:
        """Steps 2 to 5 of a recovery, once the other claims are deleted."""
        *steps, open_shell = manual("kubectl -n NAMESPACE apply -f").splitlines()
        for step in steps:
            if backup or "FILE" not in step:
                self.do(step.replace("FILE", backup))
        self.do(open_shell, manual(command))
        self.do(manual("kubectl -n NAMESPACE delete pod kvraft-recovery"))
        self.scale(3)


@pytest.fixture(scope="module")
def installation(kubernetes: tuple[Shell, str]) -> Iterator[Installation]:
    shell, image = kubernetes
    made = Installation(shell)
    name, _, tag = image.rpartition(":")
    made.edit("kustomization.yaml", "newName: kvraft.invalid/kvraft", f"newName: {name}")
    made.edit("kustomization.yaml", "newTag: build-1", f'newTag: "{tag}"')
    made.edit("recovery.yaml", "kvraft.invalid/kvraft", image)
    shell.do(manual("kubectl create namespace"))
    try:
        shell.do(f"kubectl label namespace {NAME} pod-security.kubernetes.io/enforce=restricted")
        shell.do(manual("kubectl create -n"))
        made.apply()
        made.members()
        made.do(f"{IN_FIRST_POD} etcdctl --endpoints {manual(SERVICE)} put color blue")
        yield made
    finally:
        shell.do(f"kubectl delete namespace {NAME} --timeout={TIMEOUT_S}s")


@pytest.fixture
def cluster(installation: Installation) -> Iterator[Installation]:
    """Also prints the state of the pods, which pytest shows if the test fails."""
    yield installation
    report = (
        f"{KUBECTL} get pods,pvc; {KUBECTL} logs {PODS.removeprefix('pods')} --prefix --tail=30"
    )
    print(installation.shell.run(report).stdout)


def test_a_rollout_replaces_each_pod_without_an_outage(cluster: Installation) -> None:
    members, earlier = cluster.members(), set(cluster.keys)
    name, value = manual("ETCD_INITIAL_CLUSTER_STATE").split("=")
    cluster.edit("kvraft.yaml", " env:\n", f" env:\n{' ' * 12}- {{name: {name}, value: {value}}}\n")
    with cluster.under_writes():
        assert sorted(re.findall(r"evicted (\S+)", cluster.update())) == sorted(members)
    for prefix in ("/writes/", "/v3/"):
        assert longest_outage_s(cluster.keys - earlier, prefix) < MAX_OUTAGE_S, prefix
    assert cluster.members() == members
    assert "chmod" not in cluster.do(f"{KUBECTL} logs kvraft-0")


def test_lost_pods_return_as_the_same_members(cluster: Installation) -> None:
    members = cluster.members()
    with cluster.under_writes():
        cluster.do(f"{KUBECTL} delete pod kvraft-1 --force")
        assert cluster.members() == members
        cluster.do(f"{KUBECTL} delete {PODS}")
    assert cluster.members() == members


def test_a_pod_that_loses_its_volume_replaces_its_member(cluster: Installation) -> None:
    members = cluster.members()
    with cluster.under_writes():
        cluster.do(manual("kubectl -n NAMESPACE delete pvc").replace("POD", "kvraft-0"))
    assert [name for name, new in cluster.members().items() if new != members[name]] == ["kvraft-0"]


def test_scaling_adds_and_removes_a_member(cluster: Installation) -> None:
    members = cluster.members()
    host = "http://kvraft-3.$(DOMAIN)"
    changes = {
        "replicas: 3": "replicas: 4",
        '2.$(DOMAIN):2380"': f'2.$(DOMAIN):2380,kvraft-3={host}:2380"',
        '2.$(DOMAIN):2379"': f'2.$(DOMAIN):2379,{host}:2379"',
    }
    with cluster.under_writes(4):
        for three, four in changes.items():
            cluster.edit("kvraft.yaml", three, four)
        cluster.update()
    with cluster.under_writes():
        cluster.do(f"{IN_FIRST_POD} {manual('kvraftctl member')} {cluster.members(4)['kvraft-3']}")
        for three, four in changes.items():
            cluster.edit("kvraft.yaml", four, three)
        cluster.update()
        cluster.do(f"{KUBECTL} delete pvc data-kvraft-3")
    assert cluster.members() == members


def test_recovery_from_one_surviving_volume(cluster: Installation) -> None:
    with cluster.under_writes():
        pass
    suspend = manual("kubectl -n NAMESPACE patch cronjob")
    cluster.do(suspend)
    cluster.scale(0)
    create, wait, *_, delete = manual("sed ").replace("kvraft-backups", "data-POD").splitlines()
    copy = manual("kubectl -n NAMESPACE cp")
    cluster.do("\n".join([create, wait, copy, delete]).replace("POD", "kvraft-1"))
    verify = [sys.executable, "-m", "kvraft", "verify", cluster.shell.clone / "kvraft-1"]
    assert re.search(r"v3 keys +[1-9]", subprocess.check_output(verify, text=True))
    cluster.do(f"{KUBECTL} delete pvc data-kvraft-0 data-kvraft-2")
    cluster.edit("recovery.yaml", "data-kvraft-0", "data-kvraft-1")
    cluster.recover("kvraft force-new-cluster")
    cluster.edit("recovery.yaml", "data-kvraft-1", "data-kvraft-0")
    cluster.do(suspend.replace("true", "false"))
    cluster.assert_no_write_is_lost()


def test_backup_and_recovery_from_the_loss_of_all_volumes(cluster: Installation) -> None:
    create, wait, list_files, copy, delete = manual("sed ").splitlines()
    old = [f"kvraft-200101{day:02}.backup" for day in range(1, 21)]
    touch = f"{KUBECTL} exec kvraft-recovery -- touch {' '.join(old)}"
    cluster.do("\n".join([create, wait, touch, delete]))
    job = f"{KUBECTL} create job --from=cronjob/kvraft-backup"
    unreachable = f"sed s/kvraft:2379/127.0.0.1:2379/ | {KUBECTL} create -f -"
    cluster.do(f"{job} failing --dry-run=client -o yaml | {unreachable}")
    cluster.shell.wait_for(f"{KUBECTL} get pods -l job-name=failing | grep Error")
    cluster.do(f"{KUBECTL} delete job failing --cascade=foreground")
    with cluster.under_writes():
        cluster.keys |= cluster.shell.acknowledged(f"{KUBECTL} logs writer")
        saved = set(cluster.keys)
        cluster.do(f"{job} backup")
        cluster.do(f"{KUBECTL} wait --for=condition=Complete --timeout={TIMEOUT_S}s job/backup")
    # The failed job has left the oldest files to this one.
    assert re.findall(r"removed '(.*)'", cluster.do(f"{KUBECTL} logs job/backup")) == old[:-13]

    cluster.scale(0)
    cluster.do(f"{KUBECTL} delete pvc data-kvraft-0 data-kvraft-1 data-kvraft-2")
    cluster.scale(1)
    cluster.shell.wait_for(f"{KUBECTL} get pod kvraft-0 | grep Running")
    cluster.scale(0)
    *kept, newest = re.findall(r"kvraft-\w+\.backup", cluster.do(f"{create}; {wait}; {list_files}"))
    assert kept == old[-13:]
    cluster.do(f"{copy.replace('FILE', newest)}; {delete}")
    cluster.recover("kvraft restore", backup=newest)
    cluster.keys = saved
    cluster.assert_no_write_is_lost()
