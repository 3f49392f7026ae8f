"""The other Pods of the local member's shard, as the API server reports them."""

from collections.abc import Mapping
from contextlib import suppress

from valkeyctl.agent.env import Environment
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import MAX_REPLICAS, Member, pod_name
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, terminating
from valkeyctl.kube.avoided_nodes import read_recorded_nodes
from valkeyctl.kube.labels import FAILOVER
from valkeyctl.kube.pods.workloads import requested_members
from valkeyctl.kube.records.desired_state import read_desired_state


def read_shard(
    env: Environment, api: Api, *, without: Member | None = None
) -> tuple[list[Object], dict[Member, Object | None]]:
    """Return the shard's workloads, and the members that they request, each with its Pod if any. Raises KubeError."""
    possible = [Member(env.member.shard, ordinal) for ordinal in range(1 + MAX_REPLICAS)]
    workloads = env.discovery(api, possible, skip_forbidden=True).workloads()
    requested = {name for item in workloads if not terminating(item) for name in requested_members(item)}
    members: dict[Member, Object | None] = {}
    for member in possible:
        if member != without and pod_name(env.instance, member) in requested:
            with suppress(ApiForbiddenError):  # A scale-in has already revoked access to this Pod.
                members[member] = next(iter(env.discovery(api, [member]).pods()), None)
    return workloads, members


def other_members(env: Environment, api: Api) -> dict[Member, Object | None]:
    """Return the other members that the shard's workloads request, each with its Pod if any. Raises KubeError."""
    _, others = read_shard(env, api, without=env.member)
    return others


def avoided_hosts(env: Environment, api: Api, others: Mapping[Member, Object | None]) -> frozenset[str]:
    """Return the hosts of those of `others` that run on a node in an override, or none if that is unknown."""
    with suppress(ValkeyctlError):
        nodes = read_recorded_nodes(api, env.namespace, env.instance)
        if there := {
            member: pod for member, pod in others.items() if pod and (pod.get("spec") or {}).get("nodeName") in nodes
        }:
            return surviving_hosts(env, api, there)
    return frozenset()


def surviving_hosts(env: Environment, api: Api, others: Mapping[Member, Object | None]) -> frozenset[str]:
    """Return the hosts under which a primary may list those of `others` whose Pods stay. Raises KubeError."""
    surviving = {member: pod for member, pod in others.items() if pod is not None and not terminating(pod)}
    hosts = {env.host_of(member) for member in surviving}
    hosts |= {pod["status"].get("podIP") for pod in surviving.values()}
    if env.architecture == FAILOVER and (state := read_desired_state(api, env.namespace, env.instance)) is not None:
        hosts |= {address.host for member, address in state.announced.items() if member in surviving}
    return frozenset(hosts)
