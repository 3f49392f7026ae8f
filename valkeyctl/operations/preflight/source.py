"""The refusal of changes that an instance cannot make while it starts or stops replicating a source."""

from __future__ import annotations

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.labels import CLUSTER
from valkeyctl.kube.records.status import parse_status, read_status
from valkeyctl.operations.preflight.desired import architecture_of, claims_of
from valkeyctl.operations.props import Props, changed, instance_ref_of, parse_source
from valkeyctl.operations.session import kube_client
from valkeyctl.operations.teardown import read_retained_state
from valkeyctl.operations.topology.source.reports import current_source
from valkeyctl.operations.topology.source.rules import not_new_error

#: The inputs that must not change together with a fence, because a new Pod cannot sync until the promotion.
_FIXED_BY_FENCE = {
    "paused": "`paused`",
    "architecture": "`architecture`",
    "replicas": "`replicas`",
    "storage": "`persistence`",
    "workload_revision": "the Pod template",
}


def check_source(olds: Props, news: Props) -> None:
    """Reject `follow` for an instance that is not new, and other changes together with a fence or a promotion.

    Read-only. Raises ChangeRefusedError or KubeError.
    """
    recorded, desired = parse_source(olds), parse_source(news)
    changes_mode = bool(news.get("paused")) or architecture_of(news) != architecture_of(olds)
    # After a failed cutover, only the published state still has the source.
    if desired is None and not (changes_mode and architecture_of(olds) != CLUSTER):
        return
    ref = instance_ref_of(news)
    api = kube_client(ref)
    current = current_source(api, ref, recorded)
    if desired is not None and current is None:
        status = read_status(api, ref.namespace, ref.instance) or parse_status(
            {"metadata": {}, "data": read_retained_state(api, ref.namespace, claims_of(news))}
        )
        if status.formed and not desired.standby:
            raise not_new_error(desired, "the instance or its volumes have been in use before")
        if status.formed and olds and (keys := changed(olds, news, _FIXED_BY_FENCE)):
            raise ChangeRefusedError(
                f"cannot change {_FIXED_BY_FENCE[keys[0]]} in the update that makes the instance a standby",
                where="standby",
                cause="a new Pod could not sync until the other instance is promoted",
                remedy="Apply the other changes first, and enable `standby` in a later `pulumi up`.",
            )
    elif desired is None and current is not None:
        key = "paused" if news.get("paused") else "architecture"
        raise ChangeRefusedError(
            f"cannot change `{key}` in the update that stops replicating {current.address}",
            where=key,
            cause="the instance has no primary until then",
            remedy=f"Apply the change of `{current.key.partition('.')[0]}` first, and this one in a later `pulumi up`.",
        )
