"""The members that there are now, whatever is declared: for what has to be known before anything is written."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.dataplane import Dialer, Spec, View, planned_layout
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import MAX_REPLICAS
from valkeyctl.dataplane.observe import observe
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.observe import observe as observe_dataset
from valkeyctl.dataplane.versions import line_of, numbers_of
from valkeyctl.kube.access import Api, Object
from valkeyctl.kube.directory import Directory, shard_of
from valkeyctl.kube.errors import SecretMissing
from valkeyctl.kube.forward import dialer_for
from valkeyctl.kube.labels import secret_name
from valkeyctl.kube.secrets import copying, password_in_use, read_credentials, signs_in_by
from valkeyctl.kube.status import InstanceStatus, read_status
from valkeyctl.lifecycle.changes import ChangeRefused
from valkeyctl.lifecycle.downgrade import Versioned, downgrades
from valkeyctl.lifecycle.props import Place
from valkeyctl.lifecycle.session import api_of

ANSWER_TIMEOUT_S = 2.0
Credentials = Mapping[str, str | None] | None


@dataclass(frozen=True)
class Present:
    """An instance's StatefulSets as they stand, and the ways to their Pods."""

    api: Api
    directory: Directory
    dialer: Dialer
    spec: Spec

    def look(self) -> View:
        """What every member that there is says of itself."""
        return observe(self.spec, self.directory(), self.dialer, timeout_s=ANSWER_TIMEOUT_S)

    def servers(self, shards: int | None) -> Collection[Versioned]:
        """The members that answer, of a cluster that is to have so many shards, or of one dataset (None).

        Not those of shards that are to leave and have nothing: they take no data along.
        """
        if shards is not None:
            nodes = self.look().nodes
            kept = {*range(shards), *(member.shard for member, node in nodes.items() if node.slots or node.keys)}
            return [node for member, node in nodes.items() if member.shard in kept]
        spec = ReplicationSpec(self.spec.instance, self.spec.replicas)
        return observe_dataset(spec, self.directory(), self.dialer, timeout_s=ANSWER_TIMEOUT_S).nodes.values()


def present(place: Place, *, port: int, credentials: Credentials, patience_s: float = 0.0) -> Present | None:
    """The instance as it stands; None where it has no StatefulSet. Errors: those of the API, SecretMissing."""
    api = api_of(place, patience_s=patience_s)
    directory = Directory(api, place.namespace, place.instance, port)
    sizes = sizes_of(place, directory)
    if not sizes:
        return None
    known = read_credentials(api, place.namespace, credentials, instance=place.instance)
    dialer = dialer_for(place.transport, api, place.namespace, known)
    shards = len(sizes)
    # Somebody may have scaled one to more Pods than an instance can have.
    replicas = min(MAX_REPLICAS, max(0, max(sizes) - 1))
    spec = Spec(place.instance, shards, replicas, planned_layout(shards), formed=True)
    return Present(api, directory, dialer, spec)


def sizes_of(place: Place, directory: Directory, shards: int | None = None) -> Sequence[int]:
    """How many members the StatefulSet of each shard asks for, by shard; 0 for one that is missing among them.

    `shards`: of the first so many alone, where others have left and are only still to be deleted.
    """
    asked = {
        shard: int((one.get("spec") or {}).get("replicas") or 0)
        for one in directory.workloads()
        if (shard := shard_of(str(one["metadata"]["name"]), place.instance)) is not None
    }
    return [asked.get(shard, 0) for shard in range(1 + max(asked, default=-1))][:shards]


def refuse_downgrade(
    place: Place, *, version: str, was: str, port: int, credentials: Credentials, persistent: bool, shards: int | None
) -> None:
    """Refuses a server of an older release line than the one that has the data. Errors: ChangeRefused.

    `shards`: how many are declared; None for one dataset. `was`: the version that the last `up` was to bring, which may
    have been killed after some servers had it.

    The status tells, and where it tells of a newer line, the servers themselves: an upgrade that got no further than
    a replica may be taken back. What can't be asked now is refused by what the status says.
    """
    declared = numbers_of(version)
    status = read_status(api_of(place), place.namespace, place.instance)
    if declared is None or status is None or not status.formed or status.destroying:
        return
    known = [word for word in status.server_version.split(", ") if (numbers_of(word) or declared) > declared]
    if not known and (numbers_of(was) or declared) <= declared:
        return
    seen: Collection[Versioned] = ()
    with suppress(ValkeyctlError):
        found = present(place, port=port, credentials=credentials)
        seen = found.servers(shards) if found else ()
    if seen:
        newer = downgrades(persistent, seen, declared)
        if not newer:
            return
        known = sorted({node.version for node in newer})
    if not known:
        return
    raise ChangeRefused(
        f"Valkey {version} is declared where servers run {', '.join(known)}: a server of an older line can't read the "
        "data of a newer one",
        where="version",
        remedy=f'Declare `version: "{line_of(known[-1])}"`, or make a new instance and copy the data.',
    )


def refuse_other_password(
    place: Place, credentials: Credentials, status: InstanceStatus | None, servers: Sequence[Object]
) -> None:
    """Refuses to have a running instance's password from another Secret that holds another one, or none. Errors:
    ChangeRefused; those of the API. `servers`: the Pods that run.

    Servers take a changed password from the Secret that their Pods mount, the former one beside it for a while. By
    another Secret they would be replaced one after the other, and those of either kind would let the others in no more.
    What the status says is declared isn't asked: an `up` that failed over this has written it all the same.
    """
    if credentials is None or status is None or not status.formed or status.destroying:
        return
    api = api_of(place)
    had = password_in_use(servers)
    # Whether the certificates are there, and fit, is another question.
    credentials = {"user": None, **credentials, "tls": None}
    if had is None or {**had, "tls": None} == credentials:
        return
    try:
        given = read_credentials(api, place.namespace, credentials, instance=place.instance)
    except SecretMissing as error:
        alike = [pod for pod in servers if signs_in_by(pod, had["secretName"])]
        name, key = str(credentials["secretName"]), str(credentials.get("key") or "password")
        owner = place.owner if name == secret_name(place.instance) else ""
        raise ChangeRefused(
            f"the servers run with the password in Secret '{had['secretName']}', and {error.what}",
            where="auth.passwordSecret",
            remedy="Put `auth` back as it was, or copy their password first:\n"
            + copying(place.namespace, alike, name, key, owner=owner),
        ) from error
    with suppress(SecretMissing):  # of the former one: nobody can tell then
        if read_credentials(api, place.namespace, {**had, "tls": None}).password != given.password:
            raise ChangeRefused(
                "the Secret that is declared holds another password than the one that the servers have",
                where="auth.passwordSecret",
                remedy=f"Put `auth` back as it was. Or put the present password, that in Secret '{had['secretName']}', "
                "into the declared one and run `pulumi up`; then change it there.",
            )
