"""Orphaned Pods, whose StatefulSet was deleted without them (`kubectl delete --cascade=orphan`).

Discovery does not find them, so nothing can migrate their slots, switch over or pause their writes before they are
removed. If their StatefulSet is no longer declared, nothing would remove them at all.
"""

from __future__ import annotations

from collections.abc import Sequence

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.objects import owner_of, path_of
from valkeyctl.kube.labels import sentinel_set_name, status_name
from valkeyctl.kube.pods.eviction import delete_pod
from valkeyctl.kube.pods.orphans import Orphan, find_orphans
from valkeyctl.kube.pods.workloads import shard_of
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.preflight.desired import has_servers, objects_of, sentinels_of
from valkeyctl.operations.props import Props, instance_ref_of, owners
from valkeyctl.operations.session import kube_client


def refuse_orphan_removal(olds: Props, news: Props, engine: Engine) -> None:
    """Reject a spec that removes or pauses an orphaned Pod, and warn about those that will be adopted. Read-only.

    Raises ChangeRefusedError, or API errors.
    """
    found = _orphans(news, _workloads(olds) | _workloads(news))
    if dropped := [orphan for orphan in found if not _is_declared(orphan, news)]:
        raise ChangeRefusedError(
            f"cannot remove or pause orphaned Pods: {_pod_names(dropped, ', ')}",
            where="paused" if news.get("paused") else str(news["instance"]),
            cause="their StatefulSet was deleted, and slot migration, switchover and pausing require it",
            remedy="Revert the change and run `pulumi up --refresh` to recreate the StatefulSet, and then apply the "
            "change again. To discard the Pods and any data that only they hold, run "
            f"`kubectl -n {news['namespace']} delete pod {_pod_names(dropped, ' ')}`.",
        )
    if found:
        engine.warn(
            f"found orphaned Pods without a StatefulSet: {_pod_names(found, ', ')}. `pulumi up` recreates the "
            "StatefulSet, which adopts them. Until then they count as missing, so the preview may be incomplete."
        )


def delete_orphans(props: Props, engine: Engine) -> None:
    """Delete the orphaned Pods of a destroyed instance, unless another stack owns it. Idempotent; raises API errors."""
    ref, found = instance_ref_of(props), _orphans(props, _workloads(props))
    api = kube_client(ref)
    # Pods have no owner annotation, so the status ConfigMap decides.
    status = api.find(path_of("v1", "configmaps", ref.namespace, status_name(ref.instance))) if found else None
    if status is not None and owner_of(status) not in owners({}, props):
        return
    for orphan in found:
        delete_pod(api, ref.namespace, orphan.pod, uid=orphan.uid)
        engine.info(f"deleted orphaned Pod {orphan.pod}")


def _orphans(props: Props, workloads: set[str]) -> list[Orphan]:
    """Return the orphaned Pods of the StatefulSets in `workloads`, and of any shard of the instance."""
    ref = instance_ref_of(props)
    # For a standalone set of Sentinels, the `instance` input includes the suffix `-sentinel`.
    name = ref.instance if has_servers(props) else ref.instance.removesuffix(sentinel_set_name(""))

    def belongs_to_instance(workload: str) -> bool:
        return workload in workloads or (has_servers(props) and shard_of(workload, name) is not None)

    return find_orphans(kube_client(ref), ref.namespace, name, belongs_to_instance)


def _workloads(props: Props) -> set[str]:
    return {item.name for item in objects_of(props) if item.kind == "StatefulSet"}


def _is_declared(orphan: Orphan, props: Props) -> bool:
    if props.get("paused") or orphan.workload not in _workloads(props):
        return False
    if shard_of(orphan.workload, str(props["instance"])) is not None:
        return orphan.ordinal <= int(props.get("replicas") or 0)
    sentinels = sentinels_of(props)
    return sentinels is None or orphan.ordinal < sentinels.replicas


def _pod_names(orphans: Sequence[Orphan], separator: str) -> str:
    return separator.join(orphan.pod for orphan in orphans)
