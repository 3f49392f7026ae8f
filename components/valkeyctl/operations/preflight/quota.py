"""The check that the ResourceQuotas have room for the last Pod of a rollout, and not only for the first (ADR 32).

A rollout evicts a Pod before Kubernetes admits its successor. Neither a dry run nor a trial Pod shows whether that will
succeed, because the quota still counts the Pods that the rollout replaces.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from fractions import Fraction

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.operations.change import Change
from valkeyctl.operations.preflight.temporary import temporary_replicas
from valkeyctl.operations.preflight.volumes import plan_volumes
from valkeyctl.operations.rollout.interim import has_temporary_replica

Usage = Mapping[tuple[str, str], Fraction]
"""What one member counts toward a quota, by container and by a resource name such as `limits.memory`."""
_VOLUME = ("", "requests.storage")
#: The scopes that select the Pods of every instance. Quotas with other scopes are not checked.
_SCOPES = {"NotTerminating", "NotBestEffort"}


def refuse_growth_beyond_quota(change: Change) -> None:
    """Raise ChangeRefusedError if the members grow, and a quota has no room for all of them. Read-only.

    Only warns if the quotas may not be read.
    """
    new = change.new
    if new.paused or not new.pod_templates:
        return
    replaces_volumes = any(plan.holds_data and plan.replaced for plan in plan_volumes(change))
    if change.old.workload_revision == new.workload_revision and not replaces_volumes:
        return
    pods = new.discovery.pods()
    claims = read_claims(new.api, new.namespace) if replaces_volumes else {}
    sizes = {name: claim.size for name, claim in claims.items()}
    members = [_usage(pod["spec"], sizes.get(claim_name(pod["metadata"]["name"]), "")) for pod in pods]
    wanted = _usage(new.pod_templates[0].template["spec"], new.storage.size if replaces_volumes else "")
    # A Pod that is smaller than an unchanged template was resized on admission, and its successor will be too.
    before = [_usage(old.template["spec"], "") for old in change.old.pod_templates[:1]]
    raised = {name for _, name in wanted if _total(before, name) < _total([wanted], name)}
    # Admission adds what the template lacks, such as the defaults of a LimitRange.
    wanted = {**next(iter(members), {}), **wanted}
    growing = {name for name in raised if any(_total([one], name) < _total([wanted], name) for one in members)}
    if not growing:
        return
    has_temporary = temporary_replicas(change) or (new.may_add_replica and has_temporary_replica(new.read_status()))
    count = (new.shards or 1) * (2 if has_temporary else 1 + new.replicas)
    for quota in _read_quotas(change):
        for key, hard in quota["status"]["hard"].items():
            name = key if "." in key else f"requests.{key}"
            others = quantity(quota["status"]["used"].get(key, "0")) - _total(members, name)
            needed = others + count * _total([wanted], name)
            if name in growing and needed > quantity(hard):
                amount = f"{float(needed):g}" if name.endswith("cpu") else f"{math.ceil(needed / MIB)}Mi"
                raise ChangeRefusedError(
                    f"ResourceQuota {quota['metadata']['name']} has no room for the rollout; nothing was changed",
                    where=new.instance,
                    cause=f"with {count} Pods of the new size{', half of them temporary' if has_temporary else ''}, "
                    f"the namespace needs {amount} of {key}, and the quota allows {hard}",
                    remedy="Raise the quota first, or lower `resources` or `persistence.size`.",
                )


def _read_quotas(change: Change) -> list[Object]:
    """Return the quotas that are enforced on the members."""
    try:
        quotas = change.new.api.items(path_of("v1", "resourcequotas", change.new.namespace))
    except ApiForbiddenError as error:
        change.engine.warn(f"skipped the check that the larger Pods fit into the ResourceQuotas: {error.cause}")
        return []
    return [
        quota
        for quota in quotas
        if {"hard", "used"} <= quota.get("status", {}).keys()
        and set(quota["spec"].get("scopes", ())) <= _SCOPES
        and "scopeSelector" not in quota["spec"]
    ]


def _usage(spec: Object, volume_size: str) -> Usage:
    """Return the usage of a Pod spec and its volume. A missing request defaults to the limit, as in Kubernetes."""
    usage: dict[tuple[str, str], Fraction] = {_VOLUME: quantity(volume_size)} if volume_size else {}
    sidecars = (item for item in spec.get("initContainers") or () if item.get("restartPolicy") == "Always")
    for container in (*spec.get("containers", ()), *sidecars):
        resources: Object = container.get("resources") or {}
        limits: Object = resources.get("limits") or {}
        for kind, values in (("limits", limits), ("requests", limits | (resources.get("requests") or {}))):
            usage |= {(container["name"], f"{kind}.{name}"): quantity(str(value)) for name, value in values.items()}
    return usage


def _total(members: Sequence[Usage], name: str) -> Fraction:
    return sum((amount for one in members for (_, resource), amount in one.items() if resource == name), Fraction())
