"""The Kubernetes client, dialer, discovery and Lease that one provider call uses."""

import functools
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass

from valkeyctl.dataplane.connection.client import Credentials, Dialer
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.errors import AuthFailedError, ValkeyctlError
from valkeyctl.dataplane.model import ClusterSpec, Endpoint, Member
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.api.errors import DesiredStateError, KubeError
from valkeyctl.kube.api.portforward import dialer_for
from valkeyctl.kube.api.snapshot import Snapshot
from valkeyctl.kube.leases.reconcile import Lease, hold
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.desired_state import DesiredState, read_desired_state
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import (
    ClusterInputs,
    GroupInputs,
    InstanceRef,
    Props,
    instance_ref_of,
)

#: Seconds to wait for a server's reply in a read-only observation.
REPLY_TIMEOUT_S = 2.0
#: Seconds for which requests are retried when the API server stops responding during an update.
API_RETRY_S = 15.0
_SNAPSHOT = ContextVar[Snapshot | None]("snapshot", default=None)


def dialer_of(ref: InstanceRef, api: Api) -> Dialer:
    """Return a dialer for an instance's servers. Raises the errors of `read_credentials` and `dialer_for`."""
    credentials = read_credentials(api, ref.namespace, ref.credentials, instance=ref.instance)
    return dialer_for(ref.transport, api, ref.namespace, credentials)


class SecretDialer:
    """A Dialer that tries every set of credentials it has read from a Secret, newest first. Thread-safe.

    The password may change during a `pulumi up`. Running servers pick it up one by one, and accept the old password as
    well for a while. A Pod that starts in between accepts only the new one.
    """

    def __init__(self, read: Callable[[], Dialer]) -> None:
        """Call `read` once, and propagate its errors. `read` builds a dialer from the Secret's current content."""
        self._read = read
        self._lock = threading.Lock()
        self._dialers = (read(),)

    @property
    def credentials(self) -> Credentials:
        """Return the most recently read credentials."""
        return self._dialers[0].credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> ServerConnection:
        """Connect and authenticate. Reread the Secret only if the server rejects all cached credentials.

        Raises AuthFailedError if the server rejects the reread credentials too.
        """
        auth_error: AuthFailedError | None = None
        for dialer in self._candidate_dialers():
            try:
                return dialer.dial(endpoint, timeout_s)
            except AuthFailedError as error:
                auth_error = auth_error or error
        assert auth_error is not None  # noqa: S101 - there is always at least one dialer
        raise auth_error

    def _candidate_dialers(self) -> Iterator[Dialer]:
        cached = self._dialers
        yield from cached
        with suppress(KubeError), self._lock:
            if self._dialers is cached:
                newest = self._read()
                if all(newest.credentials != dialer.credentials for dialer in cached):
                    self._dialers = (newest, *cached)
        yield from self._dialers[: len(self._dialers) - len(cached)]


@functools.cache
def _connected(kubeconfig: str | None, context: str | None) -> Api:
    return connect(kubeconfig, context)


@contextmanager
def reading_once() -> Generator[None]:
    """Give the clients that `kube_client` returns in this block and thread a new, shared `Snapshot`. Also a decorator.

    It is for checks and previews, whose parts read the same objects independently and wait for nothing.
    """
    previous = _SNAPSHOT.set(Snapshot())
    try:
        yield
    finally:
        _SNAPSHOT.reset(previous)


def kube_client(ref: InstanceRef, *, retry_s: float = 0.0) -> Api:
    """Return the Kubernetes client for `ref`, without sending a request.

    The client is cached for the life of the process, which is one `pulumi up`. All provider calls therefore share its
    connections and its credential plugin token, which can take a second to obtain. `retry_s` is the number of
    seconds for which requests are retried while the API server is unavailable.
    """
    api = _connected(ref.kubeconfig, ref.context)
    if (snapshot := _SNAPSHOT.get()) is not None:
        api = api.with_snapshot(snapshot)
    if ref.added_metadata:
        api = api.with_metadata(ref.added_metadata)
    return api.with_retries(retry_s) if retry_s else api


def client_of(props: Props, *, retry_s: float = 0.0) -> Api:
    """Return the Kubernetes client for a resource's properties. See `kube_client`."""
    return kube_client(instance_ref_of(props), retry_s=retry_s)


def read_published_state(api: Api, ref: InstanceRef) -> DesiredState | None:
    """Return the desired state published to the agents. Raises KubeError.

    Returns None if it is missing or unreadable, in which case the update rewrites it.
    """
    try:
        return read_desired_state(api, ref.namespace, ref.instance)
    except DesiredStateError:
        return None


def hold_update_lease(api: Api, ref: InstanceRef, engine: Engine) -> AbstractContextManager[Lease]:
    """Return a context manager that holds the instance's Lease on behalf of `pulumi up`.

    The engine shows progress while another holder has the Lease. Entering the context raises LeaseHeldError if the
    Lease cannot be acquired, and ReconcileInterruptedError if the Pulumi CLI exits.
    """
    purpose = f"`pulumi up` of {ref.owner}"
    return hold(api, ref.namespace, ref.instance, owner=ref.owner, purpose=purpose, operation=engine)


@dataclass(frozen=True)
class Session[DesiredT: (ClusterInputs, GroupInputs), SpecT: (ClusterSpec, ReplicationSpec)]:
    """The desired state of an instance, its spec for the planners, and the clients that reach its Pods."""

    desired: DesiredT
    api: Api
    dialer: Dialer
    discovery: MemberDiscovery
    spec: SpecT

    @property
    def ref(self) -> InstanceRef:
        """Return the instance's location."""
        return self.desired.ref

    @property
    def members(self) -> Sequence[Member]:
        """Return the desired members."""
        return self.spec.members


ClusterSession = Session[ClusterInputs, ClusterSpec]
ReplicationSession = Session[GroupInputs, ReplicationSpec]
AnySession = ClusterSession | ReplicationSession


def open_session[DesiredT: (ClusterInputs, GroupInputs), SpecT: (ClusterSpec, ReplicationSpec)](
    desired: DesiredT,
    api: Api,
    spec_of: Callable[[MemberDiscovery], SpecT],
    discovery: MemberDiscovery | None = None,
) -> Session[DesiredT, SpecT]:
    """Read the credentials and create the clients. `spec_of` builds the spec, which depends on the existing members.

    An update passes its watched `discovery`. Raises SecretMissingError or another KubeError.
    """
    ref = desired.ref
    discovery = discovery or MemberDiscovery(api, ref.namespace, ref.instance, desired.port)
    dialer = SecretDialer(lambda: dialer_of(ref, api))
    return Session(desired, api, dialer, discovery, spec_of(discovery))


def api_server_of(ref: InstanceRef) -> str:
    """Return the address of the API server, or "" if the connection cannot be resolved."""
    with suppress(ValkeyctlError):
        return kube_client(ref).target.server
    return ""
