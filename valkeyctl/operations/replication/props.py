"""Inputs and outputs of a replication group's dynamic resource as typed values. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from valkeyctl.dataplane.replication.conditions import DatasetReport
from valkeyctl.dataplane.view import Condition
from valkeyctl.kube.labels import REPLICA, primary_service_name, replicas_service_name
from valkeyctl.kube.replication import Members, Reference, Watch, watch_of
from valkeyctl.operations.drift import short
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.props import Place, Props, is_unknown, place_of, settings_of, uri_of

# ----------------------------------------------------------------------------------------------------------------------
# Inputs.

ANY = "any"


@dataclass(frozen=True)
class SwitchoverSpec:
    """A request for one switchover.

    `to` is the target ordinal, or None for the best replica. `token` distinguishes this request from the previous one.
    """

    to: int | None
    token: str


@dataclass(frozen=True)
class DatasetDeclaration:
    """The desired state of a replication group. `PrimaryAssignment` documents the fields.

    `watch` describes the desired Sentinels, and `former_watch` the previous ones according to Pulumi's state.
    """

    place: Place
    architecture: str
    replicas: int
    port: int = 6379
    credentials: Reference | None = None
    timeout_s: float = 600.0
    allow_data_loss: bool = False
    persistent: bool = False
    heal: bool = True
    live_settings: Mapping[str, str] = field(default_factory=dict[str, str])
    version: str = ""
    primary: int | None = None
    handover: SwitchoverSpec | None = None
    automatic_failover_s: int | None = None
    watch: Watch | None = None
    former_watch: Watch | None = None
    paused: bool = False

    @property
    def members(self) -> Members:
        """Return the desired members."""
        return Members(self.place.namespace, self.place.instance, self.replicas, self.port)


def declaration_of(props: Props, olds: Props | None = None) -> DatasetDeclaration:
    """Return the desired state from a resource's properties. `olds` are its previous outputs."""
    place = place_of(props)
    watch = watch_of(props.get("sentinel"), place.namespace)
    former = watch_of(olds.get("sentinel"), place_of(olds).namespace) if olds else None
    pinned = props.get("primary_ordinal")
    lease_s = props.get("automatic_failover_s")
    return DatasetDeclaration(
        place=place,
        architecture=str(props.get("architecture") or REPLICA),
        replicas=int(props["replicas"]),
        port=int(props.get("port") or 6379),
        credentials=props.get("credentials"),
        timeout_s=float(props.get("timeout_s") or 600),
        allow_data_loss=bool(props.get("allow_data_loss")),
        persistent=bool(props.get("persistent")),
        heal=props.get("heal") is not False,
        live_settings=settings_of(props.get("settings")),
        version=str(props.get("version") or ""),
        primary=None if pinned is None else int(pinned),
        handover=handover_of(props),
        automatic_failover_s=None if not lease_s else int(lease_s),
        watch=watch,
        former_watch=former,
        paused=bool(props.get("paused")),
    )


def handover_of(props: Props) -> SwitchoverSpec | None:
    """Return the requested switchover, if any. Pulumi passes numbers as floats, so `to` may be "1", 1 or 1.0."""
    value: Mapping[str, Any] = props.get("handover") or {}
    if not value.get("token"):
        return None
    to = value.get("to", ANY)
    return SwitchoverSpec(None if to in (None, ANY) else int(float(to)), str(value["token"]))


# ----------------------------------------------------------------------------------------------------------------------
# Validation in `check` that does not depend on the previous state.


def refuse_nobody(news: Props) -> None:
    """Raise ChangeRefused if `primary` and `handover` are both set, or if one names a member that will not exist.

    The components validate this too. This check covers programs that use the resource directly.
    """
    if is_unknown([news.get(key) for key in ("replicas", "primary_ordinal", "handover")]):
        return
    replicas, pinned, switchover = int(news["replicas"]), news.get("primary_ordinal"), handover_of(news)
    if pinned is not None and switchover is not None:
        raise ChangeRefused(
            "both `primary` and `handover` are declared: the one says where the role stays, the other moves it once",
            where="handover",
            remedy="Declare one of them.",
        )
    for where, ordinal in (("primary", pinned), ("handover.to", switchover.to if switchover else None)):
        if ordinal is not None and not 0 <= int(ordinal) <= replicas:
            raise ChangeRefused(
                f"there is no member {int(ordinal)}: with {replicas} replicas the ordinals are 0 to {replicas}",
                where=where,
                remedy="Name one of them.",
            )


# ----------------------------------------------------------------------------------------------------------------------
# Outputs.


def outputs_of(
    declaration: DatasetDeclaration, found: DatasetReport, conditions: Sequence[Condition]
) -> dict[str, Any]:
    """Return the resource's outputs for a health report.

    Only stable values are included. Key counts, offsets or times would make every drift check fail.
    """
    return {
        "phase": str(found.phase),
        "conditions": [short(condition) for condition in conditions],
        **({"primary": found.primary} if found.primary else {}),
        **({"server_version": found.server_version} if found.server_version else {}),
        **place_outputs(declaration),
    }


def place_outputs(declaration: DatasetDeclaration) -> dict[str, Any]:
    """Return the outputs that do not depend on running Pods: the endpoints and the Secret name.

    `primary` is the URI for writes and `replicas` the one for reads. `sentinels` and `primaryName` are for
    Sentinel-aware clients.
    """
    place, port, watch = declaration.place, declaration.port, declaration.watch

    def host(service: str) -> str:
        return f"{service}.{place.namespace}.svc"

    def uri(service: str) -> str:
        return uri_of(host(service), port, declaration.credentials)

    rw, ro = primary_service_name(place.instance), replicas_service_name(place.instance)
    return {
        "endpoints": {
            "host": host(rw),
            "port": port,
            "uri": uri(rw),
            "primary": uri(rw),
            "replicas": uri(ro),
            **({} if watch is None else {"sentinels": list(watch.hosts), "primaryName": watch.name}),
        },
        "secret_name": str((declaration.credentials or {}).get("secretName") or ""),
    }
