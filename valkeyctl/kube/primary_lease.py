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

# The Lease `<instance>-primary`: who may take writes, where agents fail over by themselves (ADR 0015).
#
# Its holder is a seat: a Pod's name with a token that a Pod of the same name doesn't get again, so that what is left of
# a Pod on a lost node never passes for the one that took its place. `up` makes the Lease, appoints the first holder and
# wishes for another one; after that only agents write it, each write naming the resourceVersion that was read. Where
# somebody has deleted it, the primary makes it anew.

API_VERSION = "coordination.k8s.io/v1"
#: The former holder, while it may still take writes: its successor isn't to be promoted by anybody but its server.
FROM_ANNOTATION = "valkeyctl/primary-from"
#: The ordinals of the members that may take the Lease when it has run out; each of them is asked for a promise.
CANDIDATES_ANNOTATION = "valkeyctl/primary-candidates"
#: The Pod that is to have the role, or `any` for any other one; gone when the holder changes.
WISH_ANNOTATION = "valkeyctl/primary-wish"
ANY = "any"
#: The Pod of a lost holder whose newer data a person does without; gone when there is a primary again.
GIVEN_UP_ANNOTATION = "valkeyctl/primary-given-up"
#: The Pod that last wrote the Lease as the primary. The holder may have ended before it became that.
SERVED_ANNOTATION = "valkeyctl/primary-served-by"
#: The seat of a replica that doesn't reach the holder, and could take writes; gone whenever a holder writes the Lease.
UNREACHED_ANNOTATION = "valkeyctl/primary-unreached-by"
DEFAULT_DURATION_S = 10


@dataclass(frozen=True, order=True)
class HolderIdentity:
    """One life of a Pod. `token` is "" where `up` appointed a member: its Pod then puts its own token in."""

    member: Member
    token: str = ""

    def identity(self, instance: str) -> str:
        """What the Lease shows."""
        pod = pod_name(instance, self.member)
        return f"{pod}/{self.token}" if self.token else pod


@dataclass(frozen=True)
class PrimaryLease:
    """The Lease as it was read.

    `holder` is None where nobody has held it yet. `yielding` is the former holder of a handover that is under way: it
    may take writes until its own time is over, and the holder does only when that one's server has made it the primary.
    `candidates` may take the Lease when it has run out. `wish` names who is to have the role (`wishes_any`: any
    other member than the holder). `given_up` is the last holder, where a person does without what only that one has.
    `served_by` is who wrote it last as the primary: mostly the holder. `unreached_by` is a replica that has said, since
    the last renewal, that the holder isn't reached from where it is.
    `body` is the object, for writing it again.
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
    """Make the Lease, held by nobody, where there is none. Idempotent."""
    from valkeyctl.kube.errors import ApiConflict  # noqa: PLC0415 - see above

    if api.find(path_of_primacy(namespace, instance)) is not None:
        return
    with suppress(ApiConflict):
        api.create(path_of_primacy(namespace), new_primacy(namespace, instance, owner, duration_s=duration_s))


def new_primacy(namespace: str, instance: str, owner: str, *, duration_s: int) -> Object:
    """One that isn't there yet, held by nobody: a PUT of it makes it, and is refused where there is one. Pure."""
    metadata = {
        "name": primary_lease_name(instance),
        "namespace": namespace,
        "labels": instance_labels(instance, REPLICA),
        "annotations": {OWNER_ANNOTATION: owner},
    }
    spec = {"holderIdentity": "", "leaseDurationSeconds": duration_s, "leaseTransitions": 0}
    return {"apiVersion": API_VERSION, "kind": "Lease", "metadata": metadata, "spec": spec}


def read_primacy(api: Api, namespace: str, instance: str) -> PrimaryLease | None:
    """The Lease now; None where there is none. Errors: those of the API."""
    known = api.find(path_of_primacy(namespace, instance))
    return None if known is None else parse_primacy(known, instance)


def appoint(api: Api, namespace: str, instance: str, member: Member, *, candidates: Iterable[Member]) -> bool:
    """Name a member the first holder, where nobody has held the Lease yet; whether it was so, or is so already.

    Its Pod takes it over, and promotes its server. Never to be done where somebody holds it, however old that is: a
    holder that the API server doesn't hear of may take writes by the promises of the others. Idempotent. Errors: those
    of the API; ApiConflict where somebody else wrote it meanwhile.
    """
    lease = read_primacy(api, namespace, instance)
    if lease is None or lease.holder is not None:
        return lease is not None and lease.holder is not None and lease.holder.member == member
    api.replace(path_of_primacy(namespace, instance), handed_to(lease, HolderIdentity(member), candidates=candidates))
    return True


def wish_for(api: Api, namespace: str, instance: str, member: Member | None) -> None:
    """Have the holder hand its role over to a member (None: to any other one); the caller waits for another holder.

    A wish for who is the holder already does nothing. Errors: those of the API.
    """
    wanted = ANY if member is None else pod_name(instance, member)
    api.merge(path_of_primacy(namespace, instance), {"metadata": {"annotations": {WISH_ANNOTATION: wanted}}})


def drop_wish(api: Api, namespace: str, instance: str) -> None:
    """Take a wish back. Idempotent. Errors: those of the API."""
    api.merge(path_of_primacy(namespace, instance), {"metadata": {"annotations": {WISH_ANNOTATION: None}}})


def give_up(api: Api, namespace: str, instance: str, holder: Member) -> None:
    """Have the others go on without what only the last holder has, once its time is over; by a person's consent.

    Idempotent. Errors: those of the API.
    """
    given_up = pod_name(instance, holder)
    api.merge(path_of_primacy(namespace, instance), {"metadata": {"annotations": {GIVEN_UP_ANNOTATION: given_up}}})


def vacate(api: Api, namespace: str, lease: PrimaryLease) -> None:
    """Have nobody hold the Lease, as it was read: the next primary takes it, or who is appointed.

    Only where nobody keeps it: the agent of the primary, or of the holder, knows of no Lease, as in a change of the
    architecture that was interrupted, or the holder is gone for good, or where `up` promotes another one without it.
    Errors: those of the API; ApiConflict where somebody else wrote it meanwhile.
    """
    if lease.holder is not None:
        spec = {**(lease.body.get("spec") or {}), "holderIdentity": ""}
        api.replace(path_of_primacy(namespace, lease.instance), {**lease.body, "spec": spec})


def remove_primacy(api: Api, namespace: str, instance: str) -> None:
    """Take the Lease away, where nobody decides by it any more. Idempotent. Errors: those of the API."""
    api.delete(path_of_primacy(namespace, instance))


def path_of_primacy(namespace: str, instance: str | None = None) -> str:
    """Where the Lease is; the collection where no instance is given."""
    from valkeyctl.kube.client import path_of  # noqa: PLC0415 - see above

    return path_of(API_VERSION, "leases", namespace, instance and primary_lease_name(instance))


def parse_primacy(known: Object, instance: str) -> PrimaryLease:
    """Read the object. What isn't understood counts as not there. Pure."""
    metadata, spec = known.get("metadata") or {}, known.get("spec") or {}
    notes = metadata.get("annotations") or {}
    wish = str(notes.get(WISH_ANNOTATION) or "")
    ordinals = str(notes.get(CANDIDATES_ANNOTATION) or "").split(",")
    return PrimaryLease(
        instance=instance,
        holder=_seat(str(spec.get("holderIdentity") or ""), instance),
        yielding=_seat(str(notes.get(FROM_ANNOTATION) or ""), instance),
        candidates=frozenset(Member(0, int(one)) for one in ordinals if one.isdigit()),
        wish=member_of_host(instance, wish),
        wishes_any=wish == ANY,
        given_up=member_of_host(instance, str(notes.get(GIVEN_UP_ANNOTATION) or "")),
        served_by=member_of_host(instance, str(notes.get(SERVED_ANNOTATION) or "")),
        unreached_by=_seat(str(notes.get(UNREACHED_ANNOTATION) or ""), instance),
        duration_s=int(spec.get("leaseDurationSeconds") or DEFAULT_DURATION_S),
        version=str(metadata.get("resourceVersion") or ""),
        transitions=int(spec.get("leaseTransitions") or 0),
        body=known,
    )


def handed_to(
    lease: PrimaryLease,
    seat: HolderIdentity,
    *,
    candidates: Iterable[Member],
    yielding: HolderIdentity | None = None,
    duration_s: int | None = None,
    serves: bool = False,
) -> Object:
    """The object with this holder, renewed now; `yielding` as there. A wish is kept until the holder changes. What a
    person does without is kept until a holder `serves`: whoever decides who becomes the primary has to know. Pure.
    """
    before = lease.holder
    changes = before is None or before.member != seat.member
    notes = dict((lease.body.get("metadata") or {}).get("annotations") or {})
    for name, value in (
        (FROM_ANNOTATION, yielding.identity(lease.instance) if yielding else None),
        (CANDIDATES_ANNOTATION, ",".join(str(one.ordinal) for one in sorted(candidates))),
        (WISH_ANNOTATION, None if changes else notes.get(WISH_ANNOTATION)),
        (GIVEN_UP_ANNOTATION, None if serves else notes.get(GIVEN_UP_ANNOTATION)),
        (SERVED_ANNOTATION, pod_name(lease.instance, seat.member) if serves else notes.get(SERVED_ANNOTATION)),
        (UNREACHED_ANNOTATION, None),
    ):
        if value is None:
            notes.pop(name, None)
        else:
            notes[name] = value
    spec = dict(lease.body.get("spec") or {})
    now = datetime.datetime.now(tz=datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    spec |= {
        "holderIdentity": seat.identity(lease.instance),
        "leaseDurationSeconds": duration_s or lease.duration_s,
        "renewTime": now,
        "acquireTime": now if before != seat else spec.get("acquireTime") or now,
        "leaseTransitions": lease.transitions + changes,
    }
    return {**lease.body, "metadata": {**lease.body.get("metadata", {}), "annotations": notes}, "spec": spec}


def reported(lease: PrimaryLease, by: HolderIdentity) -> Object:
    """The object, which still is its holder's, with the word that this replica doesn't reach that one. Pure."""
    metadata = dict(lease.body.get("metadata") or {})
    notes = {**(metadata.get("annotations") or {}), UNREACHED_ANNOTATION: by.identity(lease.instance)}
    return {**lease.body, "metadata": {**metadata, "annotations": notes}}


def _seat(identity: str, instance: str) -> HolderIdentity | None:
    pod, _, token = identity.partition("/")
    member = member_of_host(instance, pod)
    return None if member is None else HolderIdentity(member, token)
