"""The Kubernetes client and the server and Sentinel connections that one provider call uses."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.client import Credentials, Dialer
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.replication import SentinelSide, side_of
from valkeyctl.operations.props import Declaration, Place
from valkeyctl.operations.session import api_of, dialer_of


@dataclass(frozen=True)
class DatasetSession:
    """The desired state of a replication group, with the clients that reach its Pods.

    `spec` does not yet include the failover mode's choice of primary; `FailoverMode.informed` adds it.
    """

    declaration: Declaration
    api: Api
    credentials: Credentials
    dialer: Dialer
    directory: Directory
    spec: ReplicationSpec
    sentinels: SentinelSide | None = None

    @property
    def place(self) -> Place:
        """Return the instance's location."""
        return self.declaration.place

    @property
    def members(self) -> Sequence[Member]:
        """Return the desired members."""
        return self.spec.members

    @property
    def live_settings(self) -> Mapping[str, str]:
        """Return the directives that every running server must have, in the form that `CONFIG GET` returns."""
        return self.declaration.live_settings


def open_session(declaration: Declaration, *, formed: bool, empty: bool, patience_s: float = 0.0) -> DatasetSession:
    """Read the credentials, create the clients, and find the members that are being removed.

    `formed` is whether the instance has ever been Ready, and `empty` whether it had no keys when it was last observed.
    `patience_s` is as for `api_of`. Raises SecretMissing or another KubeError.
    """
    place = declaration.place
    api = api_of(place, patience_s=patience_s)
    dialer = dialer_of(place, api, declaration.credentials)
    credentials = dialer.credentials
    directory = Directory(api, place.namespace, place.instance, declaration.port)
    spec = ReplicationSpec(
        instance=place.instance,
        replicas=declaration.replicas,
        # The agents do not get this field: they never accept data loss.
        accept_data_loss=declaration.allow_data_loss,
        formed=formed,
        persistent=declaration.persistent,
        empty=empty,
    )
    leaving = tuple(sorted(m for m in directory.there() if m.shard == 0 and m not in spec.members))
    watch = declaration.watch
    return DatasetSession(
        declaration=declaration,
        api=api,
        credentials=credentials,
        dialer=dialer,
        directory=directory,
        spec=replace(spec, leaving=leaving),
        sentinels=None if watch is None else side_of(watch, declaration.group, api, place.transport, credentials),
    )
