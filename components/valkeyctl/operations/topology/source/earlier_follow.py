"""The upgrade of an instance that began to follow its source through the relay, before release 0.10 (ADR 36).

It stays with the relay until its cutover. The Job would need other permissions on the source, would lock out the
clients that read the copy, and could not tell whether the source still has the data.
"""

from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.inputs.props import Props, is_unknown, parse_group_inputs
from valkeyctl.operations.inputs.session import kube_client
from valkeyctl.operations.topology.source.reports import current_source


def with_earlier_relay(olds: Props, news: dict[str, Any]) -> dict[str, Any]:
    """Return the inputs of `PrimaryAssignment`, with `bootstrap` turned into `source` if the relay follows it now."""
    desired = parse_group_inputs(news, olds)
    if desired.bootstrap is None or desired.bootstrap.source is None:
        return news
    current = desired.previous_source
    if not is_unknown(news):
        with suppress(ValkeyctlError):  # `Preflight` reports an unreachable API server.
            current = current_source(kube_client(desired.ref), desired.ref, current)
    if current is None or current.standby or not desired.bootstrap.follow:
        return news
    others = {key: value for key, value in news.items() if key != "bootstrap"}
    # A temporary replica needs a primary.
    return {**others, "source": news["bootstrap"]["source"], "may_add_replica": False}
