"""Inputs and outputs of a replication group's dynamic resource as typed values. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from valkeyctl.dataplane.cluster.conditions import Condition
from valkeyctl.dataplane.replication.conditions import DatasetReport
from valkeyctl.kube.labels import REPLICA, primary_service_name, replicas_service_name
from valkeyctl.kube.replication import Members, Reference, Watch, watch_of
from valkeyctl.operations.drift import short
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.props import Place, Props, is_unknown, place_of, settings_of, uri_of

# ----------------------------------------------------------------------------------------------------------------------
# From the properties of a `PrimaryAssignment` to typed values. Pure.

ANY = "any"


@dataclass(frozen=True)
class SwitchoverSpec:
    """A wish for one handover: to an ordinal, or with None to the best replica. `token` tells it from the last one."""

    to: int | None
    token: str


@dataclass(frozen=True)
class DatasetDeclaration:
    """What a `PrimaryAssignment` declares. See there for each field.

    `former_watch`: the Sentinels that watched it before, as Pulumi's state has them.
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
        """The declared members."""
        return Members(self.place.namespace, self.place.instance, self.replicas, self.port)


def declaration_of(props: Props, olds: Props | None = None) -> DatasetDeclaration:
    """The declaration that properties hold; `olds` are the former outputs."""
    place = place_of(props)
    watch = watch_of(props.get("sentinel"), place.namespace)
    former = watch_of(olds.get("sentinel"), place_of(olds).namespace) if olds else None
    wish = props.get("primary_ordinal")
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
        primary=None if wish is None else int(wish),
        handover=handover_of(props),
        automatic_failover_s=None if not lease_s else int(lease_s),
        watch=watch,
        former_watch=former,
        paused=bool(props.get("paused")),
    )


def handover_of(props: Props) -> SwitchoverSpec | None:
    """The handover that is declared. Numbers come as floats, so `to` may be "1", 1 or 1.0."""
    told: Mapping[str, Any] = props.get("handover") or {}
    if not told.get("token"):
        return None
    to = told.get("to", ANY)
    return SwitchoverSpec(None if to in (None, ANY) else int(float(to)), str(told["token"]))


# ----------------------------------------------------------------------------------------------------------------------
# What `check` refuses of a `PrimaryAssignment`, whatever it was before. Pure.


def refuse_nobody(news: Props) -> None:
    """Refuses a role for a member that there won't be. The components say the same; this is for other programs.

    Errors: ChangeRefused.
    """
    if is_unknown([news.get(key) for key in ("replicas", "primary_ordinal", "handover")]):
        return
    replicas, wish, asked = int(news["replicas"]), news.get("primary_ordinal"), handover_of(news)
    if wish is not None and asked is not None:
        raise ChangeRefused(
            "both `primary` and `handover` are declared: the one says where the role stays, the other moves it once",
            where="handover",
            remedy="Declare one of them.",
        )
    for where, ordinal in (("primary", wish), ("handover.to", asked.to if asked else None)):
        if ordinal is not None and not 0 <= int(ordinal) <= replicas:
            raise ChangeRefused(
                f"there is no member {int(ordinal)}: with {replicas} replicas the ordinals are 0 to {replicas}",
                where=where,
                remedy="Name one of them.",
            )


# ----------------------------------------------------------------------------------------------------------------------
# What a look at a dataset becomes in Pulumi's state: only what stays the same while nothing changes. Pure.


def outputs_of(
    declaration: DatasetDeclaration, found: DatasetReport, conditions: Sequence[Condition]
) -> dict[str, Any]:
    """No key, offset, time, or count is among them: a drift check would be red for ever."""
    return {
        "phase": str(found.phase),
        "conditions": [short(one) for one in conditions],
        **({"primary": found.primary} if found.primary else {}),
        **({"server_version": found.server_version} if found.server_version else {}),
        **place_outputs(declaration),
    }


def place_outputs(declaration: DatasetDeclaration) -> dict[str, Any]:
    """The outputs that say where the instance is, whatever runs of it.

    `primary` takes writes, `replicas` are for reading; `sentinels` and `primaryName` are for clients that ask those.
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
