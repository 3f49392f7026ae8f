"""Refresh and update of a paused replication group, which has no running Pod."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import write_desired_state
from valkeyctl.kube.endpointslices import Wanted, write_endpoints
from valkeyctl.kube.errors import ApiNotFound
from valkeyctl.kube.pod_diagnosis import paused_condition
from valkeyctl.kube.status import InstanceStatus, write_status
from valkeyctl.operations.drift import Observation, short
from valkeyctl.operations.paused import Rest, look_at_rest, rest
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Declaration, Place, place_outputs
from valkeyctl.operations.replication.drift import is_told
from valkeyctl.operations.replication.teardown import leave_at_rest
from valkeyctl.operations.teardown import last_primary


def run_paused(
    declaration: Declaration, engine: Engine, tell: Callable[[str], None], *, formed: bool
) -> dict[str, Any]:
    """Update a paused replication group, and return its outputs. See `rest` for the arguments and errors."""
    place = declaration.place

    def tell_agents(api: Api, formed: bool) -> None:  # noqa: FBT001
        write_desired_state(api, place.namespace, declaration.published(formed=formed))

    def part(api: Api, status: InstanceStatus) -> InstanceStatus:
        leave_at_rest(declaration, status, api, engine)
        return _clear_endpoints(api, place, status)

    spec = Rest(
        place,
        declaration.port,
        declaration.timeout_s,
        declaration.published(formed=False),
        tell_agents,
        part=part,
    )
    status = rest(spec, engine, tell, formed=formed)
    primary = status.primaries.get("s0")
    return {
        **_outputs(declaration, Phase.PAUSED, paused_condition(())),
        **({"primary": primary} if primary else {}),
        **({"server_version": status.server_version} if status.server_version else {}),
        "formed": status.formed,
    }


def _clear_endpoints(api: Api, place: Place, status: InstanceStatus) -> InstanceStatus:
    """Record the last primary in the status, and then empty the Services' EndpointSlices.

    Other Pods may reuse the old addresses, and clients would send them their password. The primary is recorded first
    because the EndpointSlice may be the only record of it, and resuming needs it.
    """
    primary = last_primary(api, place.namespace, place.instance)
    if primary:
        status = replace(status, primaries={"s0": primary})
        write_status(api, place.namespace, place.instance, place.owner, status)
    with suppress(ApiNotFound):  # An instance that was created paused has no EndpointSlices yet.
        write_endpoints(api, place.namespace, place.instance, Wanted(rw=(), ro=()))
    return status


def look_paused(declaration: Declaration, *, formed: bool) -> Observation:
    """Observe a paused replication group without connecting to any server. A running Pod counts as drift."""
    return look_at_rest(
        Observation,
        declaration.place,
        declaration.port,
        formed=formed,
        told=lambda api, formed: is_told(api, declaration, formed=formed),
        outputs=partial(_outputs, declaration),
    )


def _outputs(declaration: Declaration, phase: Phase, condition: Condition) -> dict[str, Any]:
    return {"phase": str(phase), "conditions": [short(condition)], **place_outputs(declaration)}
