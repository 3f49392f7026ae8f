"""The refusal of changes that an instance cannot make before, or together with, the cutover from its source."""

from __future__ import annotations

from valkeyctl.kube.labels import REPLICA
from valkeyctl.kube.records.status import parse_status, read_status
from valkeyctl.operations.preflight.desired import architecture_of, claims_of
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
from valkeyctl.operations.props import Props, instance_ref_of, parse_source
from valkeyctl.operations.session import kube_client
from valkeyctl.operations.teardown import read_retained_state
from valkeyctl.operations.topology.source import current_source, not_new_error


def check_source(olds: Props, news: Props) -> None:
    """Reject a source for an instance that is not new, and a cutover together with a pause or another topology.

    Read-only. Raises ChangeRefusedError or KubeError.
    """
    recorded, desired = parse_source(olds), parse_source(news)
    stops_following = bool(news.get("paused")) or architecture_of(news) != REPLICA
    # After a failed cutover, only the published state still has the source.
    if desired is None and not (stops_following and olds.get("architecture") == REPLICA):
        return
    ref = instance_ref_of(news)
    api = kube_client(ref)
    current = current_source(api, ref, recorded)
    if desired is not None and current is None:
        status = read_status(api, ref.namespace, ref.instance) or parse_status(
            {"metadata": {}, "data": read_retained_state(api, ref.namespace, claims_of(news))}
        )
        if status.formed:
            raise not_new_error(desired, "the instance or its volumes have been in use before")
    elif desired is None and current is not None:
        key = "paused" if news.get("paused") else "architecture"
        raise ChangeRefusedError(
            f"cannot change `{key}` in the update that cuts over from {current.address}",
            where=key,
            cause="the instance has no primary until the cutover has finished",
            remedy="Apply the removal of `bootstrap` first, and this change in a later `pulumi up`.",
        )
