"""The primary Lease, `<instance>-primary`, which names the member that may accept writes (ADR 15)."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from valkeyctl.dataplane.model import Member, member_of_host, pod_name
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError
from valkeyctl.kube.api.objects import Object, annotation_of, path_of, timestamp
from valkeyctl.kube.labels import OWNER_ANNOTATION, REPLICA, instance_labels, primary_lease_name

# The Lease exists only with Lease failover, in which the agents elect the primary.
#
# The holder identity is a Pod name plus a token that no later Pod of that name gets. A Pod that survives on a lost node
# therefore cannot be mistaken for its replacement. `pulumi up` creates the Lease, appoints the first holder and
# requests switchovers. Agents renew and transfer it, each write conditional on the resourceVersion that was read. If
# the Lease is deleted, the primary's agent recreates it.

API_VERSION = "coordination.k8s.io/v1"
#: The former holder, while it may still accept writes. Only its server may promote the new holder.
PREVIOUS_HOLDER_ANNOTATION = "valkeyctl/previous-holder"
#: The ordinals of the members that may acquire the Lease after it expires. Failsafe mode needs a reply from each.
CANDIDATES_ANNOTATION = "valkeyctl/primary-candidates"
#: A switchover request: the target Pod, or `any` for any other member. Removed when the holder changes.
SWITCHOVER_REQUEST_ANNOTATION = "valkeyctl/switchover-request"
ANY = "any"
#: The Pod of a lost holder whose unreplicated data the user has agreed to lose. Removed once there is a primary again,
#: or when the update ends.
DATA_LOSS_ANNOTATION = "valkeyctl/data-loss-accepted-for"
#: The Pod that last wrote the Lease as the primary. The current holder may have died before it was promoted.
LAST_PRIMARY_ANNOTATION = "valkeyctl/last-primary"
#: The identity of a promotable replica that cannot reach the holder. Removed whenever a holder writes the Lease.
UNREACHABLE_FROM_ANNOTATION = "valkeyctl/primary-unreachable-from"
#: A `ZoneReport`, as `<identity>@<offset>`. Removed like the annotation above.
ZONE_REPORT_ANNOTATION = "valkeyctl/primary-unreachable-from-zone"
DEFAULT_DURATION_S = 10


@dataclass(frozen=True, order=True)
class HolderIdentity:
    """One incarnation of a member's Pod. `token` is "" after `assign_holder`, until the Pod's agent writes its own."""

    member: Member
    token: str = ""

    def identity(self, instance: str) -> str:
        """Return the Lease's `holderIdentity`: `<pod>/<token>`, or `<pod>` without a token."""
        pod = pod_name(instance, self.member)
        return f"{pod}/{self.token}" if self.token else pod


@dataclass(frozen=True)
class ZoneReport:
    """A replica's report that the holder is unreachable from one other zone, with the replica's replication offset."""

    replica: HolderIdentity
    offset: int


@dataclass(frozen=True)
class PrimaryLease:
    """The parsed primary Lease.

    Attributes:
        holder: None if the Lease has no holder.
        previous_holder: The former holder during a switchover. It may accept writes until its own term expires. The new
            holder accepts writes only after the former holder's server has promoted it.
        candidates: The members that may acquire the Lease after it expires.
        switchover_target: The target of a requested switchover.
        switchover_to_any: A switchover to any other member is requested.
        data_loss_accepted_for: The last holder, if the user has agreed to lose the data that only it has.
        last_primary: The member that last wrote the Lease as the primary, usually the holder.
        unreachable_from: A replica that has reported since the last renewal that it cannot reach the holder.
        zone_report: The same report from replicas that share a zone, and so may be the side that is cut off.
        version: The resourceVersion.
        body: The raw object, on which updates are based.
    """

    instance: str
    holder: HolderIdentity | None
    previous_holder: HolderIdentity | None = None
    candidates: frozenset[Member] = frozenset()
    switchover_target: Member | None = None
    switchover_to_any: bool = False
    data_loss_accepted_for: Member | None = None
    last_primary: Member | None = None
    unreachable_from: HolderIdentity | None = None
    zone_report: ZoneReport | None = None
    duration_s: int = DEFAULT_DURATION_S
    version: str = ""
    transitions: int = 0
    body: Object = field(default_factory=dict[str, object], compare=False, repr=False)


def ensure_primary_lease(
    api: Api, namespace: str, instance: str, owner: str, *, duration_s: int = DEFAULT_DURATION_S
) -> None:
    """Create the Lease without a holder if it does not exist. Idempotent."""
    if api.find(primary_lease_path(namespace, instance)) is not None:
        return
    with suppress(ApiConflictError):
        api.create(primary_lease_path(namespace), new_primary_lease(namespace, instance, owner, duration_s=duration_s))


def new_primary_lease(namespace: str, instance: str, owner: str, *, duration_s: int) -> Object:
    """Build a new Lease without a holder. A PUT of it creates the Lease, and fails if one already exists."""
    return new_lease(namespace, primary_lease_name(instance), owner, instance_labels(instance, REPLICA), duration_s)


def new_lease(namespace: str, name: str, owner: str, labels: Mapping[str, str], duration_s: int) -> Object:
    """Build a primary or reconcile Lease without a holder."""
    metadata = {"name": name, "namespace": namespace, "labels": labels, "annotations": {OWNER_ANNOTATION: owner}}
    spec = {"holderIdentity": "", "leaseDurationSeconds": duration_s, "leaseTransitions": 0}
    return {"apiVersion": API_VERSION, "kind": "Lease", "metadata": metadata, "spec": spec}


def read_primary_lease(api: Api, namespace: str, instance: str) -> PrimaryLease | None:
    """Read the Lease. Returns None if it does not exist, and raises KubeError if the request fails."""
    body = api.find(primary_lease_path(namespace, instance))
    return None if body is None else parse_primary_lease(body, instance)


def assign_holder(api: Api, namespace: str, instance: str, member: Member, *, candidates: Iterable[Member]) -> bool:
    """Make `member` the holder if the Lease exists and has none. Returns whether `member` is now the holder.

    The member's agent then takes over the Lease and promotes its server. An existing holder is never replaced, however
    old its last renewal: in failsafe mode it may accept writes without reaching the API server. Idempotent.

    Raises ApiConflictError after a concurrent write, and KubeError if a request fails otherwise.
    """
    lease = read_primary_lease(api, namespace, instance)
    if lease is None or lease.holder is not None:
        return lease is not None and lease.holder is not None and lease.holder.member == member
    api.replace(
        primary_lease_path(namespace, instance), with_holder(lease, HolderIdentity(member), candidates=candidates)
    )
    return True


def request_switchover(api: Api, namespace: str, instance: str, member: Member | None) -> None:
    """Request a switchover to `member`, or to any other member if None. Does not wait for it.

    A request for the current holder has no effect. Raises KubeError if the request fails.
    """
    target = ANY if member is None else pod_name(instance, member)
    _annotate(api, namespace, instance, SWITCHOVER_REQUEST_ANNOTATION, target)


def cancel_switchover(api: Api, namespace: str, instance: str) -> None:
    """Withdraw the switchover request. Idempotent. Raises KubeError if the request fails."""
    _annotate(api, namespace, instance, SWITCHOVER_REQUEST_ANNOTATION, None)


def record_data_loss_consent(api: Api, namespace: str, instance: str, holder: Member) -> None:
    """Record the user's consent to lose the data that only `holder` has. Idempotent.

    Another member may then take over once the Lease has expired. Raises KubeError if the request fails.
    """
    given_up = pod_name(instance, holder)
    _annotate(api, namespace, instance, DATA_LOSS_ANNOTATION, given_up)


def withdraw_data_loss_consent(api: Api, namespace: str, instance: str) -> None:
    """Undo `record_data_loss_consent`. Idempotent. Raises KubeError if the request fails or there is no Lease."""
    _annotate(api, namespace, instance, DATA_LOSS_ANNOTATION, None)


def clear_holder(api: Api, namespace: str, lease: PrimaryLease) -> None:
    """Clear the holder, so that the next primary can acquire the Lease or be appointed.

    This is safe only if no agent maintains the Lease:

    - the agent of the primary or of the holder does not use it, as after an interrupted change of architecture,
    - the holder is permanently gone, or
    - `pulumi up` promotes another member without the Lease.

    Raises ApiConflictError if the Lease has changed since it was read, and KubeError if the request fails otherwise.
    """
    if lease.holder is not None:
        spec = {**(lease.body.get("spec") or {}), "holderIdentity": ""}
        api.replace(primary_lease_path(namespace, lease.instance), {**lease.body, "spec": spec})


def delete_primary_lease(api: Api, namespace: str, instance: str) -> None:
    """Delete the Lease once Lease failover is no longer in use. Idempotent. Raises KubeError if the request fails."""
    api.delete(primary_lease_path(namespace, instance))


def primary_lease_path(namespace: str, instance: str | None = None) -> str:
    """Return the API path of the instance's primary Lease, or of the namespace's Leases if `instance` is None."""
    return path_of(API_VERSION, "leases", namespace, instance and primary_lease_name(instance))


def parse_primary_lease(body: Object, instance: str) -> PrimaryLease:
    """Parse a Lease object. Unrecognized identities and annotations are treated as absent."""
    metadata = body.get("metadata") or {}
    spec = body.get("spec") or {}
    requested = annotation_of(body, SWITCHOVER_REQUEST_ANNOTATION)
    ordinals = annotation_of(body, CANDIDATES_ANNOTATION).split(",")
    return PrimaryLease(
        instance=instance,
        holder=_parse_identity(str(spec.get("holderIdentity") or ""), instance),
        previous_holder=_parse_identity(annotation_of(body, PREVIOUS_HOLDER_ANNOTATION), instance),
        candidates=frozenset(Member(0, int(candidate)) for candidate in ordinals if candidate.isdigit()),
        switchover_target=member_of_host(instance, requested),
        switchover_to_any=requested == ANY,
        data_loss_accepted_for=member_of_host(instance, annotation_of(body, DATA_LOSS_ANNOTATION)),
        last_primary=member_of_host(instance, annotation_of(body, LAST_PRIMARY_ANNOTATION)),
        unreachable_from=_parse_identity(annotation_of(body, UNREACHABLE_FROM_ANNOTATION), instance),
        zone_report=_parse_zone_report(annotation_of(body, ZONE_REPORT_ANNOTATION), instance),
        duration_s=int(spec.get("leaseDurationSeconds") or DEFAULT_DURATION_S),
        version=str(metadata.get("resourceVersion") or ""),
        transitions=int(spec.get("leaseTransitions") or 0),
        body=body,
    )


def with_holder(
    lease: PrimaryLease,
    holder: HolderIdentity,
    *,
    candidates: Iterable[Member],
    previous_holder: HolderIdentity | None = None,
    duration_s: int | None = None,
    is_primary: bool = False,
) -> Object:
    """Return the Lease object with `holder` as its holder, renewed now. Sends no request.

    `candidates` and `previous_holder` are as in `PrimaryLease`. `is_primary` means that the holder is acting as the
    primary. A switchover request is kept until another member becomes the holder. Consent to data loss is kept until a
    holder serves, because the election of the primary depends on it.
    """
    previous = lease.holder
    member_changed = previous is None or previous.member != holder.member
    changes = {
        PREVIOUS_HOLDER_ANNOTATION: previous_holder.identity(lease.instance) if previous_holder else None,
        CANDIDATES_ANNOTATION: ",".join(str(candidate.ordinal) for candidate in sorted(candidates)),
        UNREACHABLE_FROM_ANNOTATION: None,
        ZONE_REPORT_ANNOTATION: None,
    }
    if member_changed:
        changes[SWITCHOVER_REQUEST_ANNOTATION] = None
    if is_primary:
        changes |= {DATA_LOSS_ANNOTATION: None, LAST_PRIMARY_ANNOTATION: pod_name(lease.instance, holder.member)}
    spec = dict(lease.body.get("spec") or {})
    now = timestamp(microseconds=True)
    spec |= {
        "holderIdentity": holder.identity(lease.instance),
        "leaseDurationSeconds": duration_s or lease.duration_s,
        "renewTime": now,
        "acquireTime": now if previous != holder else spec.get("acquireTime") or now,
        "leaseTransitions": lease.transitions + member_changed,
    }
    return {**_with_annotations(lease, changes), "spec": spec}


def with_unreachable_report(lease: PrimaryLease, by: HolderIdentity) -> Object:
    """Return the Lease object, with the same holder, annotated to show that replica `by` cannot reach that holder."""
    return _with_annotations(lease, {UNREACHABLE_FROM_ANNOTATION: by.identity(lease.instance)})


def with_zone_report(lease: PrimaryLease, report: ZoneReport) -> Object:
    """Return the Lease object, with the same holder, annotated with `report`."""
    value = f"{report.replica.identity(lease.instance)}@{report.offset}"
    return _with_annotations(lease, {ZONE_REPORT_ANNOTATION: value})


def _with_annotations(lease: PrimaryLease, changes: Mapping[str, str | None]) -> Object:
    """Return the Lease object with these annotations, of which None removes one."""
    metadata: Object = lease.body.get("metadata") or {}
    merged = {**(metadata.get("annotations") or {}), **changes}
    annotations = {name: value for name, value in merged.items() if value is not None}
    return {**lease.body, "metadata": {**metadata, "annotations": annotations}}


def _annotate(api: Api, namespace: str, instance: str, name: str, value: str | None) -> None:
    path = primary_lease_path(namespace, instance)
    if annotation_of(api.get(path), name) != (value or ""):
        api.merge_lease(path, {"metadata": {"annotations": {name: value}}})


def _parse_zone_report(value: str, instance: str) -> ZoneReport | None:
    identity, _, offset = value.partition("@")
    replica = _parse_identity(identity, instance)
    return ZoneReport(replica, int(offset)) if replica is not None and offset.isdecimal() else None


def _parse_identity(identity: str, instance: str) -> HolderIdentity | None:
    pod, _, token = identity.partition("/")
    member = member_of_host(instance, pod)
    return None if member is None else HolderIdentity(member, token)
