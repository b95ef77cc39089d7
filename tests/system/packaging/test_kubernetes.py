"""The rules that the Kubernetes manifests must keep. `test_pods.py` runs the manifests."""

import yaml

from kvraft.server.bootstrap import sizing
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
