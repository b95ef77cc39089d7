"""The rules that the Kubernetes manifests must keep. `test_pods.py` runs the manifests."""

import pytest
import yaml

from kvraft.server.bootstrap import sizing
from tests.system.packaging.containers import from_manual
from tests.system.packaging.files import KUBERNETES, manifests, pod_specs, spec_of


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


def test_deleting_the_kustomization_deletes_no_volume() -> None:
    assert not {"Namespace", "PersistentVolumeClaim"} & {one["kind"] for one in manifests()}
    claim = yaml.safe_load((KUBERNETES / "backup-claim.yaml").read_text())
    (volume,) = pod_specs()[1]["volumes"]
    assert volume["persistentVolumeClaim"] == {"claimName": claim["metadata"]["name"]}


def is_selected(selector: dict[str, dict[str, str]], labels: dict[str, str]) -> bool:
    assert selector.keys() <= {"matchLabels"}
    return selector.get("matchLabels", {}).items() <= labels.items()


def open_ports(pod: dict[str, str], namespace: dict[str, str] | None) -> set[int]:
    """The members' ports that admit a pod with these labels; None is the members' namespace."""
    policy = yaml.safe_load((KUBERNETES / "network-policy.yaml").read_text())["spec"]
    assert policy["podSelector"] == spec_of("StatefulSet")["selector"]
    assert policy["policyTypes"] == ["Ingress"]

    def admits(peer: dict[str, dict[str, dict[str, str]]]) -> bool:
        assert peer.keys() in ({"podSelector"}, {"namespaceSelector"})
        if "podSelector" in peer:
            return namespace is None and is_selected(peer["podSelector"], pod)
        return is_selected(peer["namespaceSelector"], namespace or {})

    rules = [rule for rule in policy["ingress"] if any(map(admits, rule["from"]))]
    return {port["port"] for rule in rules for port in rule["ports"]}


MEMBER = spec_of("StatefulSet")["template"]["metadata"]["labels"]
RECOVERY = yaml.safe_load((KUBERNETES / "recovery.yaml").read_text())["metadata"]["labels"]


@pytest.mark.parametrize(
    ("pod", "namespace", "ports"),
    [
        (MEMBER, None, {2379, 2380, 2381}),
        (RECOVERY, None, {2379, 2380, 2381}),
        ({}, None, {2379, 2381}),
        (MEMBER, {"kvraft-client": "true"}, {2379, 2381}),
        (MEMBER, {}, set()),
    ],
)
def test_only_members_and_the_recovery_pod_may_reach_the_peer_port(
    pod: dict[str, str], namespace: dict[str, str] | None, ports: set[int]
) -> None:
    assert open_ports(pod, namespace) == ports


def test_the_recovery_pod_is_not_selected_as_a_member() -> None:
    assert not is_selected(spec_of("StatefulSet")["selector"], RECOVERY)


def test_the_network_policy_is_created_at_installation_and_not_by_an_update() -> None:
    assert "NetworkPolicy" not in {one["kind"] for one in manifests()}
    assert "network-policy.yaml" in from_manual("kubernetes.md", "kubectl create -n")
