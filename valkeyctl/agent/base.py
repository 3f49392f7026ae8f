"""Base class of the agents of all topologies: server monitor, probes, and lazily loaded parts.

The server's start waits for the agent, so this module imports only what loads quickly. The parts that need the API
server are imported later (see `are_due`).
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Protocol

from valkeyctl.agent import client, http
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.http import Web, probe
from valkeyctl.agent.monitor import CLUSTER_LOOK, Phase, PollQuery, ServerState, Watch, is_without_its_shard
from valkeyctl.agent.peers import secure
from valkeyctl.agent.runtime import Part, Peers, Runtime, Threads
from valkeyctl.agent.self_report import StoppedServerFiles
from valkeyctl.dataplane.info import disk_trouble

if TYPE_CHECKING:
    from valkeyctl.kube.client import Api

HELD_S = 1.0
"""Seconds after which a held start loads the Kubernetes client, because the gate may need new peer addresses."""
UNDECLARED_S = 20.0
"""Seconds to defer the slow imports in a new instance, which needs the CPU while `pulumi up` forms it."""
PART_BEAT_S = 120.0
ANSWER_S = 2.0


class Held(Protocol):
    """The state of a startup gate, which delays the start of the local server."""

    @property
    def holding_since(self) -> float | None:
        """Return the monotonic time since which a start has been held, or None if no start is pending."""
        ...

    @property
    def waits_for(self) -> str:
        """Return why the pending start is not permitted yet, or "" if no start is pending."""
        ...


class BaseAgent:
    """The topology-independent part of an agent.

    A subclass must set `holds` (its startup gate) and `others` (its peers) before `start` is called.
    """

    holds: Held
    others: Peers

    def __init__(self, environment: Environment, log: Log, look: PollQuery = CLUSTER_LOOK) -> None:
        self.environment = environment
        self.log = log
        self.since = time.monotonic()
        self.threads = Threads(log)
        self.files = StoppedServerFiles(environment)
        self._disk_error = ""
        self.watch = Watch(*environment.own_server, self.files.passwords, log, look)

    def open(self, paths: dict[str, Callable[[http.Request], http.Response]]) -> Web:
        """Listen on the agent's port, with the probe routes and the routes in `paths`. Raises OSError."""
        probes = {
            "/started": probe(self._started),
            "/ready": probe(self._ready),
            "/alive": probe(self.threads.alive),
        }
        return Web(self.environment.address, self.environment.agent_port, {**probes, **paths}, self.log)

    def start(self) -> None:
        """Start the threads that the server needs in order to start and stop."""
        raise NotImplementedError

    def make_leader(self, runtime: Runtime) -> Part:
        """Import and create the reconcile loop."""
        raise NotImplementedError

    def start_leader(self) -> None:
        """Import the reconcile loop, which is slow, and start its thread."""
        leader = self.make_leader(self._runtime)
        self.threads.start("leader", PART_BEAT_S, lambda _beat: leader.run())

    def start_settings(self) -> None:
        """Import `ConfigSync` and start its thread."""
        from valkeyctl.agent.config.sync import ConfigSync  # noqa: PLC0415 - slow import

        settings: Part = ConfigSync(self._runtime)
        self.threads.start("config", PART_BEAT_S, lambda _beat: settings.run())

    def api(self) -> Api:
        """Return the Kubernetes API client, which is created on first use. Raises KubeError."""
        return self._api

    @cached_property
    def _api(self) -> Api:
        from valkeyctl.kube.client import connect  # noqa: PLC0415 - slow import

        return connect(None, None)

    @cached_property
    def _runtime(self) -> Runtime:
        return Runtime(
            environment=self.environment,
            log=self.log,
            stopping=self.threads.stopping,
            server=self.watch,
            peers=self.others,
            password=lambda: self.files.passwords()[0],
            beat=self.threads.beat,
        )

    def parts_are_due(self) -> bool:
        """Return whether to load the parts that use the API server now. See `are_due`."""
        since, now = self.holds.holding_since, time.monotonic()
        return are_due(
            serving=self.watch.state.serving,
            held_s=0.0 if since is None else now - since,
            declared=self.environment.declared.exists(),
            up_s=now - self.since,
        )

    def settings_are_due(self) -> bool:
        """Return whether `appendonly` on the running server differs from the spec.

        That is urgent: until the server writes the configured file (AOF or RDB), a crash loses writes.
        """
        aof_enabled = self.watch.state.facts.get("aof_enabled")
        return aof_enabled is not None and self.files.wants_other_file(log=aof_enabled != "0")

    def own_server(self) -> client.Link:
        """Return an authenticated connection to the local server. Raises OSError."""
        return client.connected(*self.environment.own_server, self.files.passwords(), ANSWER_S)

    def server_at(self, address: str, port: int) -> client.Link:
        """Return an authenticated connection to another server of the instance. Raises OSError."""
        return client.connected(address, port, self.files.passwords(), ANSWER_S, secure=secure(self.environment))

    def disk_trouble(self, state: ServerState) -> str:
        """Return the disk error for which the local server refuses writes in `state`, or "" if there is none."""
        # The RDB settings are in a file, so read them only if INFO reports an error.
        return disk_trouble(state.facts) and disk_trouble(state.facts, snapshots=self.files.snapshots())

    def _started(self) -> tuple[bool, str]:
        state = self.watch.state
        if state.phase in (Phase.SERVING, Phase.LOADING, Phase.REFUSING):
            return True, f"the server is {state.phase}"
        return False, self.holds.waits_for or f"the server is {state.phase}"

    def _ready(self) -> tuple[bool, str]:
        state = self.watch.state
        # A drain may evict Pods that are not ready, so a replica stays ready while a failover may need its data.
        reason = ("" if state.may_be_promoted else state.not_ready) or self._write_refusal(state)
        if not reason and not state.is_replica and is_without_its_shard(state.nodes, self.environment.pod):
            reason = "is no replica of its shard's primary yet"
        return not reason, reason or "serves"

    def _write_refusal(self, state: ServerState) -> str:
        """Return why the server refuses writes, or "". Changes are logged, since Kubernetes shows no reason."""
        error = self.disk_trouble(state)
        if error != self._disk_error:
            self._disk_error = error
            if error:
                self.log.warning("disk", f"the server refuses writes and isn't ready: {error}")
            else:
                self.log.info("disk", "the server writes to its disk again")
        return f"refuses writes: {error}" if error else ""


def are_due(*, serving: bool, held_s: float, declared: bool, up_s: float) -> bool:
    """Return whether to import the slow modules.

    They are due if a start has been held for `HELD_S`, or if the server is serving and there may be something to
    reconcile.

    Args:
        serving: Whether the local server is serving.
        held_s: Seconds for which the pending start has been held; 0 if there is none.
        declared: Whether the desired state is mounted.
        up_s: Seconds since the agent started.
    """
    return held_s > HELD_S or (serving and (declared or up_s > UNDECLARED_S))
