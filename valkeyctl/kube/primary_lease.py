"""The primary Lease, `<instance>-primary`, which names the member that may accept writes (ADR 0015)."""

from __future__ import annotations

import datetime
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from valkeyctl.dataplane.model import Member, member_of_host, pod_name
from valkeyctl.kube.labels import OWNER_ANNOTATION, REPLICA, instance_labels, primary_lease_name

if TYPE_CHECKING:
    from valkeyctl.kube.client import Api, Object

# The Lease exists only with Lease failover, in which the agents elect the primary.
#
# The holder identity is a Pod name plus a token that no later Pod of that name gets. A Pod that survives on a lost node
# therefore cannot be mistaken for its replacement. `pulumi up` creates the Lease, appoints the first holder and
# requests switchovers. Agents renew and transfer it, each write conditional on the resourceVersion that was read. If
# the Lease is deleted, the primary's agent recreates it.

API_VERSION = "coordination.k8s.io/v1"
#: The former holder, while it may still accept writes. Only its server may promote the new holder.
FROM_ANNOTATION = "valkeyctl/primary-from"
#: The ordinals of the members that may acquire the Lease after it expires. Failsafe mode needs a reply from each.
CANDIDATES_ANNOTATION = "valkeyctl/primary-candidates"
#: A switchover request: the target Pod, or `any` for any other member. Removed when the holder changes.
WISH_ANNOTATION = "valkeyctl/primary-wish"
ANY = "any"
#: The Pod of a lost holder whose unreplicated data the user has agreed to lose. Removed once there is a primary again.
GIVEN_UP_ANNOTATION = "valkeyctl/primary-given-up"
#: The Pod that last wrote the Lease as the primary. The current holder may have died before it was promoted.
SERVED_ANNOTATION = "valkeyctl/primary-served-by"
#: The identity of a promotable replica that cannot reach the holder. Removed whenever a holder writes the Lease.
UNREACHED_ANNOTATION = "valkeyctl/primary-unreached-by"
DEFAULT_DURATION_S = 10


@dataclass(frozen=True, order=True)
class HolderIdentity:
    """One incarnation of a member's Pod. `token` is "" after `appoint`, until the Pod's agent writes its own."""

    member: Member
    token: str = ""

    def identity(self, instance: str) -> str:
        """Return the Lease's `holderIdentity`: `<pod>/<token>`, or `<pod>` without a token."""
        pod = pod_name(instance, self.member)
        return f"{pod}/{self.token}" if self.token else pod


@dataclass(frozen=True)
class PrimaryLease:
    """The parsed primary Lease.

    Attributes:
        holder: None if the Lease has no holder.
        yielding: The former holder during a switchover. It may accept writes until its own term expires. The new holder
            accepts writes only after the former holder's server has promoted it.
        candidates: The members that may acquire the Lease after it expires.
        wish: The target of a requested switchover.
        wishes_any: A switchover to any other member is requested.
        given_up: The last holder, if the user has agreed to lose the data that only it has.
        served_by: The member that last wrote the Lease as the primary, usually the holder.
        unreached_by: A replica that has reported since the last renewal that it cannot reach the holder.
        version: The resourceVersion.
        body: The raw object, on which updates are based.
    """

    instance: str
    holder: HolderIdentity | None
    yielding: HolderIdentity | None = None
    candidates: frozenset[Member] = frozenset()
    wish: Member | None = None
    wishes_any: bool = False
    given_up: Member | None = None
    served_by: Member | None = None
    unreached_by: HolderIdentity | None = None
    duration_s: int = DEFAULT_DURATION_S
    version: str = ""
    transitions: int = 0
    body: Object = field(default_factory=dict[str, object], compare=False, repr=False)


def ensure_primacy(
    api: Api, namespace: str, instance: str, owner: str, *, duration_s: int = DEFAULT_DURATION_S
) -> None:
    """Create the Lease without a holder if it does not exist. Idempotent."""
    from valkeyctl.kube.errors import ApiConflict  # noqa: PLC0415 - imported on use, like the client

    if api.find(path_of_primacy(namespace, instance)) is not None:
        return
    with suppress(ApiConflict):
        api.create(path_of_primacy(namespace), new_primacy(namespace, instance, owner, duration_s=duration_s))


def new_primacy(namespace: str, instance: str, owner: str, *, duration_s: int) -> Object:
    """Build a new Lease without a holder. A PUT of it creates the Lease, and fails if one already exists."""
    metadata = {
        "name": primary_lease_name(instance),
        "namespace": namespace,
        "labels": instance_labels(instance, REPLICA),
        "annotations": {OWNER_ANNOTATION: owner},
    }
    spec = {"holderIdentity": "", "leaseDurationSeconds": duration_s, "leaseTransitions": 0}
    return {"apiVersion": API_VERSION, "kind": "Lease", "metadata": metadata, "spec": spec}


def read_primacy(api: Api, namespace: str, instance: str) -> PrimaryLease | None:
    """Read the Lease. Returns None if it does not exist, and raises KubeError if the request fails."""
    body = api.find(path_of_primacy(namespace, instance))
    return None if body is None else parse_primacy(body, instance)


def appoint(api: Api, namespace: str, instance: str, member: Member, *, candidates: Iterable[Member]) -> bool:
    """Make `member` the holder if the Lease exists and has none. Returns whether `member` is now the holder.

    The member's agent then takes over the Lease and promotes its server. An existing holder is never replaced, however
    old its last renewal: in failsafe mode it may accept writes without reaching the API server. Idempotent.

    Raises ApiConflict after a concurrent write, and KubeError if a request fails otherwise.
    """
    lease = read_primacy(api, namespace, instance)
    if lease is None or lease.holder is not None:
        return lease is not None and lease.holder is not None and lease.holder.member == member
    api.replace(path_of_primacy(namespace, instance), handed_to(lease, HolderIdentity(member), candidates=candidates))
    return True


def wish_for(api: Api, namespace: str, instance: str, member: Member | None) -> None:
    """Request a switchover to `member`, or to any other member if None. Does not wait for it.

    A request for the current holder has no effect. Raises KubeError if the request fails.
    """
    target = ANY if member is None else pod_name(instance, member)
    api.merge(path_of_primacy(namespace, instance), {"metadata": {"annotations": {WISH_ANNOTATION: target}}})


def drop_wish(api: Api, namespace: str, instance: str) -> None:
    """Withdraw the switchover request. Idempotent. Raises KubeError if the request fails."""
    api.merge(path_of_primacy(namespace, instance), {"metadata": {"annotations": {WISH_ANNOTATION: None}}})


def give_up(api: Api, namespace: str, instance: str, holder: Member) -> None:
    """Record the user's consent to lose the data that only `holder` has. Idempotent.

    Another member may then take over once the Lease has expired. Raises KubeError if the request fails.
    """
    given_up = pod_name(instance, holder)
    api.merge(path_of_primacy(namespace, instance), {"metadata": {"annotations": {GIVEN_UP_ANNOTATION: given_up}}})


def vacate(api: Api, namespace: str, lease: PrimaryLease) -> None:
    """Clear the holder, so that the next primary can acquire the Lease or be appointed.

    This is safe only if no agent maintains the Lease:

    - the agent of the primary or of the holder does not use it, as after an interrupted change of architecture,
    - the holder is permanently gone, or
    - `pulumi up` promotes another member without the Lease.

    Raises ApiConflict if the Lease has changed since it was read, and KubeError if the request fails otherwise.
    """
    if lease.holder is not None:
        spec = {**(lease.body.get("spec") or {}), "holderIdentity": ""}
        api.replace(path_of_primacy(namespace, lease.instance), {**lease.body, "spec": spec})


def remove_primacy(api: Api, namespace: str, instance: str) -> None:
    """Delete the Lease once Lease failover is no longer in use. Idempotent. Raises KubeError if the request fails."""
    api.delete(path_of_primacy(namespace, instance))


def path_of_primacy(namespace: str, instance: str | None = None) -> str:
    """Return the API path of the instance's primary Lease, or of the namespace's Leases if `instance` is None."""
    from valkeyctl.kube.client import path_of  # noqa: PLC0415 - keeps this module fast to import

    return path_of(API_VERSION, "leases", namespace, instance and primary_lease_name(instance))


def parse_primacy(body: Object, instance: str) -> PrimaryLease:
    """Parse a Lease object. Unrecognized identities and annotations are treated as absent."""
    metadata, spec = body.get("metadata") or {}, body.get("spec") or {}
    annotations = metadata.get("annotations") or {}
    requested = str(annotations.get(WISH_ANNOTATION) or "")
    ordinals = str(annotations.get(CANDIDATES_ANNOTATION) or "").split(",")
    return PrimaryLease(
        instance=instance,
        holder=_parse_identity(str(spec.get("holderIdentity") or ""), instance),
        yielding=_parse_identity(str(annotations.get(FROM_ANNOTATION) or ""), instance),
        candidates=frozenset(Member(0, int(candidate)) for candidate in ordinals if candidate.isdigit()),
        wish=member_of_host(instance, requested),
        wishes_any=requested == ANY,
        given_up=member_of_host(instance, str(annotations.get(GIVEN_UP_ANNOTATION) or "")),
        served_by=member_of_host(instance, str(annotations.get(SERVED_ANNOTATION) or "")),
        unreached_by=_parse_identity(str(annotations.get(UNREACHED_ANNOTATION) or ""), instance),
        duration_s=int(spec.get("leaseDurationSeconds") or DEFAULT_DURATION_S),
        version=str(metadata.get("resourceVersion") or ""),
        transitions=int(spec.get("leaseTransitions") or 0),
        body=body,
    )


def handed_to(
    lease: PrimaryLease,
    holder: HolderIdentity,
    *,
    candidates: Iterable[Member],
    yielding: HolderIdentity | None = None,
    duration_s: int | None = None,
    serves: bool = False,
) -> Object:
    """Return the Lease object with `holder` as its holder, renewed now. Sends no request.

    `candidates` and `yielding` are as in `PrimaryLease`. `serves` means that the holder is acting as the primary. A
    switchover request is kept until another member becomes the holder. Consent to data loss is kept until a holder
    serves, because the election of the primary depends on it.
    """
    previous = lease.holder
    member_changed = previous is None or previous.member != holder.member
    annotations = dict((lease.body.get("metadata") or {}).get("annotations") or {})
    for name, value in (
        (FROM_ANNOTATION, yielding.identity(lease.instance) if yielding else None),
        (CANDIDATES_ANNOTATION, ",".join(str(candidate.ordinal) for candidate in sorted(candidates))),
        (WISH_ANNOTATION, None if member_changed else annotations.get(WISH_ANNOTATION)),
        (GIVEN_UP_ANNOTATION, None if serves else annotations.get(GIVEN_UP_ANNOTATION)),
        (SERVED_ANNOTATION, pod_name(lease.instance, holder.member) if serves else annotations.get(SERVED_ANNOTATION)),
        (UNREACHED_ANNOTATION, None),
    ):
        if value is None:
            annotations.pop(name, None)
        else:
            annotations[name] = value
    spec = dict(lease.body.get("spec") or {})
    now = datetime.datetime.now(tz=datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    spec |= {
        "holderIdentity": holder.identity(lease.instance),
        "leaseDurationSeconds": duration_s or lease.duration_s,
        "renewTime": now,
        "acquireTime": now if previous != holder else spec.get("acquireTime") or now,
        "leaseTransitions": lease.transitions + member_changed,
    }
    return {**lease.body, "metadata": {**lease.body.get("metadata", {}), "annotations": annotations}, "spec": spec}


def reported(lease: PrimaryLease, by: HolderIdentity) -> Object:
    """Return the Lease object, with the same holder, annotated to show that replica `by` cannot reach that holder."""
    metadata = dict(lease.body.get("metadata") or {})
    annotations = {**(metadata.get("annotations") or {}), UNREACHED_ANNOTATION: by.identity(lease.instance)}
    return {**lease.body, "metadata": {**metadata, "annotations": annotations}}


def _parse_identity(identity: str, instance: str) -> HolderIdentity | None:
    pod, _, token = identity.partition("/")
    member = member_of_host(instance, pod)
    return None if member is None else HolderIdentity(member, token)
