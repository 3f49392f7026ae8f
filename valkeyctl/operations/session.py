"""The Kubernetes client, dialer, discovery and Lease that one provider call uses."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace

import valkey

from valkeyctl.dataplane.client import Credentials, Dialer
from valkeyctl.dataplane.errors import AuthFailed
from valkeyctl.dataplane.model import Endpoint, Member, Spec
from valkeyctl.dataplane.slots import describe_layout
from valkeyctl.kube.client import Api, connect
from valkeyctl.kube.desired_cluster_state import DeclaredState
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.lock import Lease, hold
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import Declared
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Declaration, Place

# ----------------------------------------------------------------------------------------------------------------------
# A dialer that signs in with what a Secret says now, or said when it was read before.
#
# Somebody may change a password while an `up` is at work. Servers then take it one after the other, as the kubelet
# brings it to their Pods, and the former one for some time beside it; but a Pod that starts in between takes the new
# one alone.


def dialer_by_secret(
    transport: str, api: Api, namespace: str, reference: Mapping[str, str | None] | None, *, instance: str
) -> Dialer:
    """The dialer of a transport, for an instance's servers. Errors: those of `read_credentials` and `dialer_for`."""

    def read() -> Dialer:
        known = read_credentials(api, namespace, reference, instance=instance)
        return dialer_for(transport, api, namespace, known)

    return BySecret(read)


class BySecret:
    """See the module; a Dialer."""

    def __init__(self, read: Callable[[], Dialer]) -> None:
        """`read` makes a dialer of what the Secret says now. Errors: those of `read`."""
        self._read = read
        self._lock = threading.Lock()
        self._known = (read(),)

    @property
    def credentials(self) -> Credentials:
        """The newest that were read."""
        return self._known[0].credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> valkey.Valkey:
        """See Dialer. Reads the Secret again only where a server takes none of what is known."""
        refused: AuthFailed | None = None
        for way in self._ways():
            try:
                return way.dial(endpoint, timeout_s)
            except AuthFailed as error:
                refused = refused or error
        assert refused is not None  # noqa: S101 - there always is one way
        raise refused

    def _ways(self) -> Iterator[Dialer]:
        known = self._known
        yield from known
        with suppress(KubeError), self._lock:
            if self._known is known:
                newest = self._read()
                if all(newest.credentials != one.credentials for one in known):
                    self._known = (newest, *known)
        yield from self._known[: len(self._known) - len(known)]


# ----------------------------------------------------------------------------------------------------------------------
# What a topology works with: the API, the dialer, the directory, the specification. Made anew for each method call.


@functools.cache
def _connected(kubeconfig: str | None, context: str | None) -> Api:
    return connect(kubeconfig, context)


def api_of(place: Place, *, patience_s: float = 0.0) -> Api:
    """The API server of a place. Sends nothing yet.

    All methods that one process serves share its connections, and the token of a credential plugin, which may take a
    second to get; a process lives as long as one `up`.
    """
    shared = _connected(place.kubeconfig, place.context)
    return shared.patient(patience_s) if patience_s else shared


def dialer_of(place: Place, api: Api, reference: Mapping[str, str | None] | None) -> Dialer:
    """The way to an instance's servers, with the password from a Secret. Errors: SecretMissing; those of the API."""
    return dialer_by_secret(place.transport, api, place.namespace, reference, instance=place.instance)


def hold_for_up(api: Api, place: Place, engine: Engine, tell: Callable[[str], None]) -> AbstractContextManager[Lease]:
    """The instance's Lease, held for an `up` of its owner while a block runs. Errors: LeaseHeld; Interrupted."""
    return hold(
        api,
        place.namespace,
        place.instance,
        owner=place.owner,
        purpose=f"up of {place.owner}",
        progress=tell,
        may_go_on=engine.require,
    )


@dataclass(frozen=True)
class Session:
    """One declaration with the ways to its Pods."""

    declaration: Declaration
    api: Api
    dialer: Dialer
    directory: Directory
    spec: Spec

    @property
    def place(self) -> Place:
        """Where the instance is."""
        return self.declaration.place

    @property
    def members(self) -> Sequence[Member]:
        """The declared members."""
        return self.spec.members

    @property
    def live_settings(self) -> Mapping[str, str]:
        """What every running server is to have, as it tells it."""
        return self.declaration.live_settings


def open_session(declaration: Declaration, *, formed: bool, patience_s: float = 0.0) -> Session:
    """Reads the credentials, prepares the ways, and finds out which shards are leaving.

    Errors: those of the API; SecretMissing.
    """
    place = declaration.place
    api = api_of(place, patience_s=patience_s)
    directory = Directory(api, place.namespace, place.instance, declaration.port)
    return Session(
        declaration=declaration,
        api=api,
        dialer=dialer_of(place, api, declaration.credentials),
        directory=directory,
        spec=replace(
            # None of these is for agents: they act on no consent, and move neither slots nor a role that serves.
            _spec(declaration, formed=formed),
            accept_data_loss=declaration.allow_data_loss,
            primaries=declaration.primaries,
            leaving=directory.beyond(declaration.shards),
            migration=declaration.migration,
        ),
    )


def _spec(declaration: Declaration, *, formed: bool) -> Spec:
    return Spec(
        instance=declaration.place.instance,
        shards=declaration.shards,
        replicas=declaration.replicas,
        layout=declaration.layout,
        explicit=declaration.explicit,
        formed=formed,
        node_timeout_ms=declaration.node_timeout_ms,
        persistent=declaration.persistent,
        takeover_after_s=declaration.takeover_after_s,
    )


def for_agents(declaration: Declaration, *, formed: bool) -> DeclaredState:
    """What the agents are told of a declaration."""
    spec = _spec(declaration, formed=formed)
    return DeclaredState(
        declaration.place.owner, spec, declaration.port, heal=declaration.heal, paused=declaration.paused
    )


def declared(declaration: Declaration) -> Declared:
    """What the status ConfigMap says of a declaration."""
    return Declared(
        shards=declaration.shards,
        replicas=declaration.replicas,
        port=declaration.port,
        layout=describe_layout(declaration.layout),
        credentials=declaration.credentials,
        paused=declaration.paused,
        persistent=declaration.persistent,
    )
