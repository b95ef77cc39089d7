"""The containers of the Kubernetes manifests, as processes with their own network and mounts.

Commands, variables, users, volumes and probes are read from the YAML. A hosts file replaces DNS.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from jepsen_like.cluster import probes
from jepsen_like.cluster.members import Member, call, launch, wait_until
from jepsen_like.cluster.namespaces import Namespaces
from kvraft.server.bootstrap import sizing
from tests.system.integration.support import log_of, members_of, put, value_of, wait_for_log
from tests.system.packaging.files import KUBERNETES, pod_specs, spec_of

NAMESPACE: Final = "store"
# The interpreter may be installed in root's home directory, so the user may read all files.
CONTAINER: Final = """
mount --bind {root}/hosts /etc/hosts
mount --bind {root}/nsswitch.conf /etc/nsswitch.conf
mount -t tmpfs none /var
mkdir -p {path}
mount --bind {volume} {path}
mount -o remount,bind,ro /
exec setpriv --reuid {runAsUser} --regid {runAsGroup} --groups {fsGroup} --no-new-privs \\
    --inh-caps +dac_read_search --ambient-caps +dac_read_search "$@"
"""


class Kubelet:
    def __init__(self, network: Namespaces, root: Path) -> None:
        self._network, self._root = network, root
        self._addresses = iter(range(200))
        self.pods: dict[str, Member] = {}
        (root / "nsswitch.conf").write_text("hosts: files\n")

    def run(self, name: str, spec: dict[str, Any]) -> Member:
        """Start a pod at a new address, with the volume that belongs to its name."""
        (container,) = spec["containers"]
        fields = {"metadata.name": name, "metadata.namespace": NAMESPACE}
        variables = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)

        for one in container["env"]:
            field = one.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            variables[one["name"]] = fields[field] if field else expand(one["value"])
        self._network.add(number := next(self._addresses), 0)
        pod = Member((), name, self._root, (2379, 2380), self._network.host(number))
        self.pods[name] = pod
        self._publish_names()
        pod.data_dir.mkdir(exist_ok=True)
        os.chown(pod.data_dir, 0, spec["securityContext"]["fsGroup"])
        pod.data_dir.chmod(0o2775)
        (mount,) = container["volumeMounts"]
        script = CONTAINER.format(
            root=self._root, volume=pod.data_dir, path=mount["mountPath"], **spec["securityContext"]
        )
        words = map(expand, [*container.get("command", ["kvraft"]), *container.get("args", [])])
        with pod.log_file.open("wb") as log:
            command = [*self._network.prefix(number), "sh", "-ec", script, "sh", *words]
            pod.process = launch(command, log, variables)
        return pod

    def _publish_names(self) -> None:
        domain = f"{spec_of('StatefulSet')['serviceName']}.{NAMESPACE}.svc"
        lines = [f"{pod.host} {name}.{domain}\n" for name, pod in self.pods.items()]
        lines.append(f"{next(iter(self.pods.values())).host} kvraft\n")  # the clients' Service
        (self._root / "hosts").write_text("".join(lines))


@pytest.fixture
def kubelet(tmp_path: Path) -> Iterator[Kubelet]:
    if reason := probes.missing("namespaces"):
        pytest.skip(reason)
    with Namespaces() as network:
        yield (made := Kubelet(network, tmp_path))
        for pod in made.pods.values():
            print(pod.log_tail())
            if pod.process is not None:
                pod.kill()


def passes(pod: Member, probe: str) -> bool:
    (container,) = pod_specs()[0]["containers"]
    request, timeout_s = container[probe]["httpGet"], container[probe]["timeoutSeconds"]
    port = next(p["containerPort"] for p in container["ports"] if p["name"] == request["port"])
    assert pod.running, log_of(pod)
    return call(f"http://{pod.host}:{port}", "GET", request["path"], None, timeout_s).status == 200


def test_memory_limit_follows_the_sizing_rule() -> None:
    (container,) = pod_specs()[0]["containers"]
    variables = {one["name"]: one.get("value") for one in container["env"]}
    data_bytes = 2 * int(variables["ETCD_QUOTA_BACKEND_BYTES"])  # for v2, and again for v3
    resources = container["resources"]
    assert resources["requests"]["memory"] == resources["limits"]["memory"]
    limit_bytes = int(resources["limits"]["memory"].removesuffix("Gi")) << 30
    assert limit_bytes >= sizing.BASE_BYTES + sizing.DATA_FACTOR * data_bytes


def test_only_evictions_within_the_disruption_budget_replace_pods() -> None:
    members, budget = spec_of("StatefulSet"), spec_of("PodDisruptionBudget")
    assert members["podManagementPolicy"] == "Parallel"  # immutable, and a quorum needs it
    assert members["updateStrategy"] == {"type": "OnDelete", "rollingUpdate": None}
    assert budget == {"maxUnavailable": 1, "selector": members["selector"]}


def test_recovery_pod_mounts_only_one_claim() -> None:
    """A member's volume and that of the backups may be on different nodes."""
    (volume,) = yaml.safe_load((KUBERNETES / "recovery.yaml").read_text())["spec"]["volumes"]
    assert volume["persistentVolumeClaim"] == {"claimName": "data-kvraft-0"}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_pods_bootstrap_survive_disruptions_and_are_backed_up(kubelet: Kubelet) -> None:
    member_spec, backup_spec = pod_specs()
    names = [f"kvraft-{number}" for number in range(spec_of("StatefulSet")["replicas"])]
    pods = kubelet.pods

    def settle() -> dict[str, str]:
        """Wait until all are ready voters; returns their IDs."""
        for pod in map(pods.__getitem__, names):
            wait_until(f"{pod.name} is ready", lambda pod=pod: passes(pod, "readinessProbe"))
            wait_until(
                "all vote", lambda pod=pod: b"kvraft_voters 3" in pod.call("GET", "/metrics").body
            )
            wait_until("all have published", pod.knows_addresses)
            assert passes(pod, "livenessProbe")
        return {one["name"]: one["id"] for one in members_of(pods[names[0]])}

    def back_up() -> int:
        process = kubelet.run("backup", backup_spec).process
        assert process is not None
        return process.wait()

    for name in names[:-1]:  # the last pod is scheduled late, and has no DNS record until then
        wait_for_log(kubelet.run(name, member_spec), f"{names[-1]} may have data")
        assert passes(pods[name], "livenessProbe")
        assert not passes(pods[name], "readinessProbe")
    kubelet.run(names[-1], member_spec)
    first_ids = settle()
    put(pods[names[0]], "k", "kept")

    pods[names[0]].kill()
    shutil.rmtree(pods[names[0]].data_dir)
    kubelet.run(names[0], member_spec)
    ids = settle()
    assert [name for name in names if ids[name] != first_ids[name]] == [names[0]]

    for name in names:  # all addresses change at once
        pods[name].kill()
    for name in names:
        kubelet.run(name, member_spec)
    assert settle() == ids

    for name in reversed(names):
        assert pods[name].terminate() == -signal.SIGTERM
        put(next(pod for pod in pods.values() if pod.running), name, "written meanwhile")
        kubelet.run(name, member_spec)
        assert settle() == ids
    for pod in pods.values():
        assert value_of(pod, "k") == "kept"
        assert all(value_of(pod, name) for name in names)
        assert "chmod" not in log_of(pod)

    assert back_up() == 0
    volume = pods["backup"].data_dir
    (first,) = volume.iterdir()
    assert b"kept" in first.read_bytes()
    first.unlink()
    old = [volume / f"kvraft-2001{day:04}.backup" for day in range(20)]
    for file in old:
        file.touch()
    assert back_up() == 0
    kept = sorted(volume.iterdir())
    assert kept[:-1] == old[-13:]
    pods[names[0]].kill()
    old[0].touch()
    assert back_up() != 0
    assert sorted(volume.iterdir()) == [old[0], *kept]
