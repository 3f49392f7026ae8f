"""The resource of a paused dataset: no Pod runs, and what is declared and known of it stays as it is."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from valkeyctl.dataplane import Condition, Phase
from valkeyctl.kube.access import Api
from valkeyctl.kube.declared_dataset import write_declared_dataset
from valkeyctl.kube.endpoints import Wanted, write_endpoints
from valkeyctl.kube.errors import ApiNotFound
from valkeyctl.kube.paused import paused_condition
from valkeyctl.kube.remembered import last_primary
from valkeyctl.kube.status import InstanceStatus, write_status
from valkeyctl.lifecycle.datasets.declaration import DatasetDeclaration
from valkeyctl.lifecycle.datasets.farewell import leave_at_rest
from valkeyctl.lifecycle.datasets.look import is_told
from valkeyctl.lifecycle.datasets.outputs import place_outputs
from valkeyctl.lifecycle.datasets.session import declared, for_agents
from valkeyctl.lifecycle.paused import Rest, look_at_rest, rest
from valkeyctl.lifecycle.props import Place
from valkeyctl.lifecycle.pulumi_compat import Engine
from valkeyctl.lifecycle.sight import Sight, short


def run_paused(
    declaration: DatasetDeclaration, engine: Engine, tell: Callable[[str], None], *, formed: bool
) -> dict[str, Any]:
    """Returns the outputs when the last Pod has gone. See `rest`."""
    place = declaration.place

    def tell_agents(api: Api, formed: bool) -> None:  # noqa: FBT001
        write_declared_dataset(api, place.namespace, for_agents(declaration, formed=formed))

    def part(api: Api, status: InstanceStatus) -> InstanceStatus:
        leave_at_rest(declaration, status, api, engine)
        return _lead_nowhere(api, place, status)

    resting = Rest(
        place,
        declaration.port,
        declaration.timeout_s,
        declared(declaration),
        tell_agents,
        part=part,
    )
    status = rest(resting, engine, tell, formed=formed)
    primary = status.primaries.get("s0")
    return {
        **_outputs(declaration, Phase.PAUSED, paused_condition(())),
        **({"primary": primary} if primary else {}),
        **({"server_version": status.server_version} if status.server_version else {}),
        "formed": status.formed,
    }


def _lead_nowhere(api: Api, place: Place, status: InstanceStatus) -> InstanceStatus:
    """Other Pods may get the addresses that the Services lead to, and clients would send them their password.

    Who was the primary may be known by the endpoints alone, so that is noted first: it counts when the Pods come back.
    """
    primary = last_primary(api, place.namespace, place.instance)
    if primary:
        status = replace(status, primaries={"s0": primary})
        write_status(api, place.namespace, place.instance, place.owner, status)
    with suppress(ApiNotFound):  # one that was made paused has none yet
        write_endpoints(api, place.namespace, place.instance, Wanted(rw=(), ro=()))
    return status


def look_paused(declaration: DatasetDeclaration, *, formed: bool) -> Sight:
    """As `look`, where no Pod is to run. One that does is something to do, and nobody asks it."""
    return look_at_rest(
        Sight,
        declaration.place,
        declaration.port,
        formed=formed,
        told=lambda api, formed: is_told(api, declaration, formed=formed),
        outputs=partial(_outputs, declaration),
    )


def _outputs(declaration: DatasetDeclaration, phase: Phase, condition: Condition) -> dict[str, Any]:
    return {"phase": str(phase), "conditions": [short(condition)], **place_outputs(declaration)}
