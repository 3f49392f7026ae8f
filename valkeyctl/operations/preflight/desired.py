"""Accessors for the inputs of `Preflight`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import CLUSTER, FAILOVER, REPLICA, SENTINEL, WorkloadKind, selector
from valkeyctl.kube.ownership import ObjectRef
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.workloads import kind_of, list_workloads, name_of
from valkeyctl.kube.records.desired_state import SentinelConfig
from valkeyctl.operations.pause import PauseSpec
from valkeyctl.operations.props import InstanceRef, Props, instance_ref_of, parse_sentinel_config
from valkeyctl.operations.session import kube_client


def architecture_of(props: Props) -> str:
    """Return the topology, which defaults to "cluster"."""
    return str(props.get("architecture") or CLUSTER)


def has_servers(props: Props) -> bool:
    """Return whether the inputs describe an instance with servers, as opposed to a standalone set of Sentinels."""
    return architecture_of(props) != SENTINEL


def is_replication_group(props: Props) -> bool:
    """Return whether the instance is a replication group."""
    return architecture_of(props) in (REPLICA, FAILOVER)


def shards_of(props: Props) -> int | None:
    """Return the desired number of shards of a cluster, or None for other topologies."""
    return None if props.get("shards") is None else int(props["shards"])


def objects_of(props: Props) -> list[ObjectRef]:
    """Return the Kubernetes objects that the instance writes."""
    return [ObjectRef(str(o["apiVersion"]), str(o["kind"]), str(o["name"])) for o in props.get("objects") or []]


def claims_of(props: Props) -> list[str]:
    """Return the names of the instance's PVCs."""
    return [item.name for item in objects_of(props) if item.kind == "PersistentVolumeClaim"]


def settings_of(values: Mapping[str, Any]) -> dict[str, str]:
    """Return the "settings" entry of `values` as a map from directive to value."""
    return {str(name): str(value) for name, value in (values.get("settings") or {}).items()}


def sentinels_of(props: Props) -> SentinelConfig | None:
    """Return the settings of the Sentinels that monitor the instance, or None if there are none."""
    return parse_sentinel_config(props.get("sentinels"), instance_ref_of(props).namespace)


def pause_spec_of(props: Props) -> PauseSpec:
    """Return what a pause or a resume needs to reach and prepare the servers."""
    return PauseSpec(
        settings=settings_of(props),
        port=int(props.get("port") or CLIENT_PORT),
        credentials=props.get("credentials"),
        shards=shards_of(props),
        is_cluster=not is_replication_group(props),
    )


def workloads_of(api: Api, ref: InstanceRef) -> set[ObjectRef]:
    """Return the instance's existing server workloads, whether declared or not. Raises API errors."""
    found = MemberDiscovery(api, ref.namespace, ref.instance).workloads()
    return {ObjectRef("apps/v1", kind_of(item), name_of(item)) for item in found}


def workload_kind_of(props: Props) -> WorkloadKind:
    """Return the kind of the servers' workloads."""
    has_deployments = any(item.kind == WorkloadKind.DEPLOYMENT for item in objects_of(props))
    return WorkloadKind.DEPLOYMENT if has_deployments else WorkloadKind.STATEFULSET


def workloads_of_other_kind(props: Props) -> dict[ObjectRef, Object]:
    """Return the instance's existing server workloads that are not of the desired kind. Raises API errors."""
    ref = instance_ref_of(props)
    return {
        ObjectRef("apps/v1", kind, name_of(item)): item
        for kind in WorkloadKind
        if has_servers(props) and kind is not workload_kind_of(props)
        for item in list_workloads(kube_client(ref), kind, ref.namespace, selector(ref.instance))
    }
