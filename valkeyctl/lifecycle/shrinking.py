"""Before a cluster gets fewer shards: do those that stay have the memory for all slots?

`Topology` asks that too, before slots move; but Pulumi writes other things before it, such as what the agents may
touch. They could heal a shard no more that goes on having its slots.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from valkeyctl.dataplane import Layout, Spec, planned_layout
from valkeyctl.dataplane.errors import Blocked
from valkeyctl.dataplane.observe import observe
from valkeyctl.dataplane.room_check import RoomCheck
from valkeyctl.kube.directory import Directory
from valkeyctl.kube.status import read_status
from valkeyctl.lifecycle.present import present
from valkeyctl.lifecycle.props import Place
from valkeyctl.lifecycle.pulumi_compat import Engine
from valkeyctl.lifecycle.session import api_of


@dataclass(frozen=True)
class Shrinking:
    """What is declared. `slots`: an explicit layout. `settings`: what running servers are told."""

    shards: int
    replicas: int
    slots: Layout | None
    settings: Mapping[str, str]
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None


def refuse_too_few(place: Place, declared: Shrinking, engine: Engine, *, patience_s: float) -> None:
    """Refuses to take out shards whose slots don't fit into the others. Only reads. Errors: Blocked; those of the API;
    SecretMissing.

    Back to as many as there were when all was well, slots may always go: an `up` that didn't get there is taken back.
    """
    api = api_of(place, patience_s=patience_s)
    leaving = Directory(api, place.namespace, place.instance, declared.port).beyond(declared.shards)
    status = read_status(api, place.namespace, place.instance) if leaving else None
    # The count is 0 if no `up` has finished since the status was created; `Topology` then checks the capacity.
    if status is None or not status.formed or status.shards in (0, declared.shards):
        return
    found = present(place, port=declared.port, credentials=declared.credentials, patience_s=patience_s)
    if found is None:
        return
    spec = Spec(
        place.instance,
        declared.shards,
        declared.replicas,
        declared.slots or planned_layout(declared.shards),
        explicit=declared.slots is not None,
        formed=True,
        leaving=leaving,
    )
    try:
        RoomCheck(found.dialer, declared.settings, engine.warn).survey(
            spec, observe(spec, found.directory(), found.dialer)
        )
    except Blocked as error:
        raise Blocked(f"no shard was taken out: {error.what}", where=place.instance, remedy=error.remedy) from error
