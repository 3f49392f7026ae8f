"""Sizes of the ConfigMaps that are written at deployment time, computed for the worst case of a cluster."""

from collections.abc import Mapping
from dataclasses import replace

from tests.support.bundle import agent_bundle
from tests.support.desired_states import cluster_state
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.model import ClusterSpec, ExternalAddress, pod_name
from valkeyctl.kube.pods.diagnosis import describe_pod_problems, pod_conditions, with_pod_problems
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.records.desired_state import KEY, render_desired_state
from valkeyctl.kube.records.status import FailureDetails, InstanceStatus, render_status
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, JOB_BUNDLE_FILE
from valkeyctl.providers.bundle.packing import compress

CONFIG_MAP_LIMIT = 1 << 20
LONGEST_NAME = "n" * 47
#: The length at which a Pod's message is cut. Descriptions of steps are shorter.
_LINE = "x" * 300


def data_bytes(data: Mapping[str, str | None]) -> int:
    """Return the size of a ConfigMap's keys and values."""
    return sum(len(key) + len(value.encode()) for key, value in data.items() if value is not None)


def written_config_maps(shards: int, replicas: int) -> dict[str, int]:
    """Return the bytes of the desired state, the status and the bundles.

    The instance has the longest name and a load balancer for each member. Its update has failed after many steps, with
    every Pod outdated and broken for a different cause.
    """
    spec = ClusterSpec(LONGEST_NAME, shards, replicas, planned_layout(shards))
    names = {member: pod_name(spec.instance, member) for member in spec.members}
    external = {
        str(member): ExternalAddress(hostname=f"{name}.valkey.example.com", ips=("203.100.113.200",), port=6379)
        for member, name in names.items()
    }
    desired = replace(cluster_state("acme/valkey/prod", spec), external=external)
    pods = [
        PodState(member, name, "Running", scheduled=True, outdated=True, reason="Error", message=f"{index} {_LINE}")
        for index, (member, name) in enumerate(names.items())
    ]
    problems = describe_pod_problems(pods)
    status = InstanceStatus(
        "Failed",
        conditions=pod_conditions(pods),
        layout={f"s{shard}": str(slots) for shard, slots in enumerate(spec.layout)},
        primaries={f"s{member.shard}": name for member, name in names.items()},
        applied_steps=[_LINE] * len(pods),
        failure=with_pod_problems("timed out", problems),
        failure_details=FailureDetails(pod_problems=tuple(problems)),
        desired=desired,
    )
    rendered = render_status(status)
    return {
        "desired state": data_bytes({KEY: render_desired_state(desired)}),
        # The history holds the primaries a second time.
        "status": data_bytes({**rendered, "history": rendered["primaries"]}),
        "agent bundle": len(compress(agent_bundle(BUNDLE_FILE).content)),
        "Job bundle": len(compress(agent_bundle(JOB_BUNDLE_FILE).content)),
    }
