"""The change between the previous and the desired inputs of `Preflight`, which its checks and steps receive."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import (
    desired_state_name,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    status_name,
)
from valkeyctl.kube.ownership import ObjectRef, check_ownership, list_kinds
from valkeyctl.kube.pods.discovery import MemberDiscovery, SentinelDiscovery
from valkeyctl.kube.records.status import InstanceStatus, parse_status, read_status
from valkeyctl.kube.records.storage import storage_from
from valkeyctl.kube.retained_state import read_retained_state
from valkeyctl.kube.secrets import is_pod_running, running_servers
from valkeyctl.operations.inputs.consent import Consent, Loss
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.instance import CheckInputs, PendingObject, PodTemplate, SentinelStart
from valkeyctl.operations.inputs.props import (
    WRITE_RETRY_S,
    Props,
    decode_inputs,
    is_unknown,
    known_props,
    owners,
)
from valkeyctl.operations.inputs.session import kube_client


class PreflightInputs(CheckInputs):
    """The record with the clients that the checks and preparations use. It adds no field."""

    @property
    def api(self) -> Api:
        """The Kubernetes client, without retries."""
        return kube_client(self)

    @property
    def retrying_api(self) -> Api:
        """The Kubernetes client for a step that writes, which outlasts a brief outage of the API server."""
        return kube_client(self, retry_s=WRITE_RETRY_S)

    @property
    def discovery(self) -> MemberDiscovery:
        """The discovery of the server Pods and their workloads."""
        return MemberDiscovery(self.api, self.namespace, self.instance, self.port)

    def read_status(self) -> InstanceStatus | None:
        """Return the instance's status, or None if it has none. Raises KubeError."""
        return read_status(self.api, self.namespace, self.instance)


def last_status(new: PreflightInputs) -> InstanceStatus:
    """Return the status, or else the part of it on the retained PVCs. Raises KubeError."""
    return new.read_status() or retained_status(new)


def retained_status(new: PreflightInputs) -> InstanceStatus:
    """Return the part of the status that the retained PVCs of a destroyed instance have. Raises KubeError."""
    retained = read_retained_state(new.api, new.namespace, [claim.name for claim in new.claims])
    return parse_status({"metadata": {}, "data": retained})


def parse_preflight(props: Props) -> PreflightInputs:
    """Parse the inputs or outputs of `Preflight`, or the subset that another resource shares. Raises DecodeError.

    This reverses `providers.resources.preflight.stored_form`.
    """
    known = known_props(props)
    start = known.get("sentinel_start")
    return decode_inputs(
        PreflightInputs,
        {**props, "sentinel": known.get("sentinels"), "settings": {"live": props.get("settings")}},
        unknown=frozenset(key for key, value in without_digest(props).items() if is_unknown(value)),
        objects=tuple(map(_object_ref, props.get("objects") or ())),
        pod_templates=_templates(known.get("pod_templates")),
        job_templates=_templates(known.get("job_templates")),
        volumes=storage_from(known.get("storage")),
        dry_run_placement=_with_integers(known.get("dry_run_placement")),
        sentinel_storage=storage_from(known["sentinel_storage"]) if "sentinel_storage" in known else None,
        sentinel_start=SentinelStart(start["image"], _with_integers(start.get("placement"))) if start else None,
        mutations=known.get("mutations", {}),
    )


def without_digest(props: Props) -> Props:
    """Return the properties except for `spec_digest`, which is unknown even if no check reads the unknown key."""
    return {key: value for key, value in props.items() if key != "spec_digest"}


def _object_ref(stored: Props) -> ObjectRef:
    return ObjectRef(stored["apiVersion"], stored["kind"], stored["name"], tuple(stored.get("ignored") or ()))


def _templates(text: str | None) -> tuple[PodTemplate, ...]:
    return tuple(PodTemplate(*entry) for entry in json.loads(text or "[]"))


def _with_integers(spec: Mapping[str, Any] | None) -> dict[str, Any]:
    """Convert the numbers in Pod spec fields to integers. Pulumi passes floats, which the API server rejects."""
    return json.loads(json.dumps(spec or {}), parse_float=lambda text: int(float(text)))


@dataclass(frozen=True, eq=False)
class Change:
    """One call of a provider: the previous and the desired inputs, and what exists. Reads raise KubeError.

    Attributes:
        old: The previous properties. They have their defaults if `is_new` is set.
        is_new: Whether Pulumi has passed no previous properties. The instance may exist nevertheless.
        is_planning: Whether this is `check`, after which the same run may still create a missing Secret or namespace.
        is_in_state: Whether Pulumi's state has the resource, which makes a creation a replacement (`--replace`).
        is_refreshed: Whether this run has refreshed the resource before the call.
    """

    old: PreflightInputs
    new: PreflightInputs
    engine: Engine
    is_new: bool
    is_planning: bool = False
    is_in_state: bool = False
    is_refreshed: bool = False

    @classmethod
    def of(cls, olds: Props, news: Props, engine: Engine, *, is_in_state: bool = False) -> Change:
        """Parse the properties. The owners in `olds` become former owners. Raises DecodeError."""
        new = parse_preflight({**news, "former_owners": owners(olds, news)[1:]})
        return cls(parse_preflight(olds), new, engine, is_new=not olds, is_in_state=is_in_state)

    def report_missing(self, error: ValkeyctlError, missing: PendingObject) -> None:
        """Raise the error about a missing object. In `check`, only warn, because the program may create it first.

        There is no warning if the program is known to create it.
        """
        if not self.is_planning:
            raise error
        if missing in self.new.pending_objects:
            return
        where = f"{error.where}: " if error.where else ""
        self.engine.warn(f"{where}{error.problem}. `pulumi up` fails unless the program creates it first.")

    def consent_to(self, loss: Loss, subject: str = "") -> Consent:
        """Return the consent to `loss`, like `AssignmentInputs.consent_to`.

        The previous inputs do not show which codes are used up, because Pulumi saves them before the update has ended.
        """
        return self.new.consent_after(last_status(self.new).consent.used, loss, subject)

    @property
    def as_pause(self) -> PreflightInputs:
        """`new`, but as a pause of the running servers if the update has a downtime."""
        credentials = self.new.credentials_until_downtime
        return replace(self.new, paused=True, credentials=credentials) if credentials else self.new

    @cached_property
    def found(self) -> Mapping[ObjectRef, Object]:
        """The metadata of the instance's existing objects. Raises OwnershipError if any has another owner."""
        return check_ownership(self.listed, self.new.namespace, self._wanted, self.new.owners)

    @cached_property
    def listed(self) -> Mapping[ObjectRef, Object]:
        """The metadata of all objects in the namespace that are of the same kinds as the instance's."""
        return list_kinds(self.new.api, self.new.namespace, self._wanted)

    @property
    def _wanted(self) -> list[ObjectRef]:
        new = self.new
        name = self.new.instance
        wanted = list(self.new.objects)
        if new.has_servers:
            wanted.append(ObjectRef("v1", "ConfigMap", status_name(name)))
            wanted.append(ObjectRef("v1", "ConfigMap", desired_state_name(name)))
            wanted.append(ObjectRef("coordination.k8s.io/v1", "Lease", name))
        if new.is_replication_group:
            wanted.append(ObjectRef("coordination.k8s.io/v1", "Lease", primary_lease_name(name)))
            services = primary_service_name(name), replicas_service_name(name)
            wanted += [ObjectRef("discovery.k8s.io/v1", "EndpointSlice", service) for service in services]
        return wanted

    @cached_property
    def running(self) -> Sequence[Object]:
        """The running server Pods, or the running Sentinel Pods of a standalone set."""
        new = self.new
        if new.has_servers:
            return running_servers(new.api, new.namespace, new.instance)
        return list(filter(is_pod_running, SentinelDiscovery(new.api, new.namespace, new.instance).pods()))
