"""Disconnection of clients after a demotion.

A client that stays connected to a demoted primary gets READONLY errors forever, or reads stale data. So its connection
is closed, but only after the Service has stopped selecting this Pod; otherwise it would reconnect here.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.server.client import MalformedReplyError
from valkeyctl.kube.endpointslices import pods_in, slice_path
from valkeyctl.kube.labels import primary_service_name

ROUNDS_S = (0.1, 0.5, 2.0)
"""Seconds from the change of the Service to each round. Until kube-proxy has applied it, clients reconnect here."""
MIN_CHECK_S, MAX_CHECK_S = 0.03, 0.5
"""The range of seconds between checks of the Service. The interval grows with the time since the demotion."""
CLIENT_TYPES = ("normal", "pubsub")
"""The client types to disconnect. A subscriber has the type `pubsub` even if it also writes, as RESP3 allows."""


class ClientDisconnector:
    """The part that closes client connections after the local server is demoted. Not thread-safe.

    Attributes:
        due_at: The monotonic time at which `update` has work to do.
    """

    def __init__(self, local: LocalMember, peers: Peers) -> None:
        self._local, self._peers = local, peers
        self._was_primary = False
        self._demoted_at = self._deselected_at = self.due_at = math.inf

    def update(self, now: float, *, is_primary: bool) -> None:
        """Process one poll, and disconnect the clients if a round is due. Raises KubeError."""
        if is_primary:
            self._was_primary, self.due_at = True, math.inf
        elif self._was_primary:
            self._was_primary, self._deselected_at = False, math.inf
            self._demoted_at = self.due_at = now
        if now < self.due_at:
            return
        self.due_at = now + min(MAX_CHECK_S, max(MIN_CHECK_S, (now - self._demoted_at) / 5))
        if self._is_selected():
            return
        if now < self._deselected_at:
            self._deselected_at, self.due_at = now, now + ROUNDS_S[0]
            return
        try:
            self._kill_clients()
        except (OSError, MalformedReplyError):
            return  # Either the server has exited and closed its connections, or a later call retries.
        rounds = (self._deselected_at + after_s for after_s in ROUNDS_S)
        self.due_at = next((at for at in rounds if at > now), math.inf)

    def _is_selected(self) -> bool:
        """Return whether the primary Service selects this Pod. Raises KubeError."""
        env = self._local.environment
        primary_slice = self._local.api().find(slice_path(env.namespace, primary_service_name(env.instance)))
        return primary_slice is not None and pods_in(primary_slice) == (env.pod,)

    def _kill_clients(self) -> None:
        members = (self._local.environment.address, *self._peers.addresses().values())
        with self._local.connect() as link:
            replies = link.execute(*(("CLIENT", "LIST", "TYPE", kind) for kind in CLIENT_TYPES))
            lists = [entry.decode(errors="replace") for entry in replies if isinstance(entry, bytes)]
            client_ids = [client for entry in lists for client in external_client_ids(entry, members)]
            if client_ids:
                link.execute(*(("CLIENT", "KILL", "ID", entry) for entry in client_ids))
        if client_ids:
            self._local.log.info(
                "routing", f"closed {len(client_ids)} client connections: this server is no longer the primary"
            )


def external_client_ids(reply: str, members: Collection[str]) -> Iterator[str]:
    """Yield the IDs of the external clients in a `CLIENT LIST` reply.

    Internal clients are the addresses in `members`, system users (with the prefix `_`), and connections from within the
    Pod: over loopback, as `pulumi up` connects, or over the Unix socket, whose path appears as the address.
    """
    for line in reply.splitlines():
        fields = {name: value for name, _, value in (word.partition("=") for word in line.split(" "))}
        internal = _host(fields["addr"]) in members or fields.get("user", "").startswith("_")
        local_host = _host(fields["laddr"])
        if not internal and local_host not in ("127.0.0.1", "::1") and not local_host.startswith("/"):
            yield fields["id"]


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")
