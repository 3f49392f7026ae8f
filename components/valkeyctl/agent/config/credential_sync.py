"""The update of the connection Secrets when a password or the CA changes between two runs of `pulumi up` (ADR 20)."""

import math
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from valkeyctl.agent.config.passwords import CONFIRM_TIMEOUT_S, list_hashes
from valkeyctl.agent.config.watches import Watches
from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import read_system_secret
from valkeyctl.agent.local_member import LocalMember, PodEvents
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.agent.server.tls import tls_handshake
from valkeyctl.dataplane.auth.acl import OPERATOR, listed_hashes
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.model import Address
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiNotFoundError, DesiredStateError, KubeError
from valkeyctl.kube.api.objects import Object, owner_of, path_of
from valkeyctl.kube.credential_writer import Acl, CredentialWriter, sources_of
from valkeyctl.kube.labels import STALE_SECRET_REASON
from valkeyctl.kube.pods.discovery import is_ready
from valkeyctl.kube.records.desired_state import ConnectionSecretSpec, DesiredState, parse_desired_state

SOURCE = "connection"
WRITERS = 3
"""The number of members whose agents write the Secrets. It is fixed, because each writer queries all servers."""
MIN_RETRY_S, MAX_RETRY_S = 0.5, 16.0
"""The bounds, in seconds, of the backoff while a Secret is not up to date."""


@dataclass(frozen=True)
class MemberAcls:
    """The `Acls` of an instance, as an agent queries them."""

    environment: Environment
    api: Api
    desired: DesiredState

    def servers(self) -> Sequence[Acl]:
        """Return the ACL of each ready server."""
        # The agent of a replica may not know the addresses of its peers.
        pods = self.environment.discovery(self.api, self.desired.members, skip_forbidden=True).pods()
        addresses = [pod["status"]["podIP"] for pod in pods if is_ready(pod) and pod["status"].get("podIP")]
        with ThreadPoolExecutor(max_workers=8) as pool:
            return list(filter(None, pool.map(partial(list_hashes, self.environment), addresses)))

    def sentinels(self) -> Sequence[Acl]:
        """Return the ACL of each Sentinel."""
        config = self.desired.sentinel_config
        if config is None:
            return []
        acls = (self._sentinel(address) for address in config.addresses)
        return [acl for acl in acls if acl]

    def _sentinel(self, at: Address) -> Acl:
        with suppress(OSError, MalformedReplyError):
            passwords = read_system_secret(self.environment.sentinel_secret).accepted(OPERATOR)
            tls = tls_handshake(self.environment, at.host)
            with connect_authenticated(at.host, at.port, passwords, CONFIRM_TIMEOUT_S, tls=tls) as link:
                return listed_hashes(link.execute(("ACL", "LIST"))[0])
        return frozenset()


class ConnectionSecretSync:
    """The part of `ConfigSync` that updates the credentials in the connection Secrets. It never creates a Secret."""

    def __init__(self, local: LocalMember) -> None:
        self._environment = local.environment
        self._events = PodEvents(local, SOURCE)
        self._sources = Watches(local, "secrets")
        self._desired: DesiredState | None = None
        self._due_at = math.inf
        self._retry_s = MIN_RETRY_S
        self._errors: dict[tuple[str, str], str] = {}  # The last one reported, by namespace and name.

    def set_desired(self, config_map: Object | None) -> None:
        """Accept the desired-state ConfigMap. A deleted or invalid one changes nothing."""
        with suppress(DesiredStateError):
            desired = parse_desired_state(config_map or {}, self._environment.instance)
            if desired not in (None, self._desired):
                self._desired = desired
                self._sources.changed.set()

    def stop(self) -> None:
        """Stop watching the Secrets."""
        self._sources.stop()

    def sync(self, api: Api) -> None:
        """Update the Secrets if a source has changed or a retry is due. Otherwise sends no request. Not thread-safe."""
        if self._sources.changed.is_set():
            self._sources.changed.clear()
            self._due_at = -math.inf
            self._retry_s = MIN_RETRY_S
        desired = self._desired
        env = self._environment
        if desired is None or time.monotonic() < self._due_at:
            return
        specs = desired.connection_secrets if env.member in desired.members[:WRITERS] and not desired.paused else ()
        self._sources.watch(api, {name for spec in specs for name, _ in sources_of(spec, desired).values()})
        writer = CredentialWriter(api, env.namespace, desired, MemberAcls(env, api, desired))
        results = [self._update(writer, spec, place) for spec in specs for place in spec.locations(env.namespace)]
        self._due_at = math.inf if all(results) else time.monotonic() + self._retry_s
        self._retry_s = min(MAX_RETRY_S, 2 * self._retry_s)

    def _update(self, writer: CredentialWriter, spec: ConnectionSecretSpec, namespace: str) -> bool:
        """Update one Secret, and return whether it is up to date."""
        try:
            secret = writer.api.get(path_of("v1", "secrets", namespace, spec.name))
            is_current = owner_of(secret) == writer.desired.owner and writer.update(spec, secret)
        except ApiNotFoundError, ApiConflictError:
            return False
        except KubeError as error:
            # `pulumi up` publishes the desired state before it grants access to a new copy.
            if self._retry_s == MAX_RETRY_S and self._errors.get((namespace, spec.name)) != error.problem:
                self._errors[namespace, spec.name] = error.problem
                self._events.warn(STALE_SECRET_REASON, f"cannot update Secret {namespace}/{spec.name}: {error.problem}")
            return False
        self._errors.pop((namespace, spec.name), None)
        return is_current
