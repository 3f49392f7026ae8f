"""Base class of the agents of all topologies: server monitor, probes, and lazily loaded parts."""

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

# What the agents of all architectures have in common: the server watched, probes answered, heavy parts started late.
#
# What is imported here is light, since the server waits for it; what needs the API server follows once the server runs.

HELD_S = 1.0
"""A start that is held for so long needs addresses from the API server: then its libraries are imported too."""
UNDECLARED_S = 20.0
"""An instance that is being made has nothing declared yet: `up` forms it, and needs the processor's time meanwhile."""
PART_BEAT_S = 120.0
ANSWER_S = 2.0


class Held(Protocol):
    """What keeps the own server from starting: a gate."""

    @property
    def holding_since(self) -> float | None:
        """Since when a start is held, None while none is."""
        ...

    @property
    def waits_for(self) -> str:
        """Why a start that is asked for isn't permitted yet; "" when none is."""
        ...


class BaseAgent:
    """One agent but for what its architecture makes of it: that sets `holds` and `others` before it starts."""

    holds: Held
    others: Peers

    def __init__(self, environment: Environment, log: Log, look: PollQuery = CLUSTER_LOOK) -> None:
        self.environment = environment
        self.log = log
        self.since = time.monotonic()
        self.threads = Threads(log)
        self.files = StoppedServerFiles(environment)
        self._trouble = ""
        self.watch = Watch(*environment.own_server, self.files.passwords, log, look)

    def open(self, paths: dict[str, Callable[[http.Request], http.Response]]) -> Web:
        """Listen on the agent's port: for probes, and for what else is asked under these paths. Raises OSError."""
        probes = {
            "/started": probe(self._started),
            "/ready": probe(self._ready),
            "/alive": probe(self.threads.alive),
        }
        return Web(self.environment.address, self.environment.agent_port, {**probes, **paths}, self.log)

    def start(self) -> None:
        """Start all that the server needs."""
        raise NotImplementedError

    def make_leader(self, runtime: Runtime) -> Part:
        """What heals; imports what is heavy."""
        raise NotImplementedError

    def start_leader(self) -> None:
        """Import what heals, and start it; takes its time."""
        leader = self.make_leader(self._runtime)
        self.threads.start("leader", PART_BEAT_S, lambda _beat: leader.run())

    def start_settings(self) -> None:
        """Import what follows the declared settings, and start it."""
        from valkeyctl.agent.config.sync import ConfigSync  # noqa: PLC0415 - imported last

        settings: Part = ConfigSync(self._runtime)
        self.threads.start("config", PART_BEAT_S, lambda _beat: settings.run())

    def api(self) -> Api:
        """The connection to the API server, made when it is first needed. Errors: KubeError."""
        return self._api

    @cached_property
    def _api(self) -> Api:
        from valkeyctl.kube.client import connect  # noqa: PLC0415 - imported when it is needed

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
        """Whether the server doesn't have to wait for what is heavy any more, or waits for what only that can do."""
        since, now = self.holds.holding_since, time.monotonic()
        return are_due(
            serving=self.watch.state.serving,
            held_s=0.0 if since is None else now - since,
            declared=self.environment.declared.exists(),
            up_s=now - self.since,
        )

    def settings_are_due(self) -> bool:
        """Whether the server has to be told a setting now: until it writes the declared file, a crash loses writes."""
        writes = self.watch.state.facts.get("aof_enabled")
        return writes is not None and self.files.wants_other_file(log=writes != "0")

    def own_server(self) -> client.Link:
        """A signed-in connection to the own server. Raises OSError."""
        return client.connected(*self.environment.own_server, self.files.passwords(), ANSWER_S)

    def server_at(self, address: str, port: int) -> client.Link:
        """A signed-in connection to another server of the instance. Raises OSError."""
        return client.connected(address, port, self.files.passwords(), ANSWER_S, secure=secure(self.environment))

    def disk_trouble(self, state: ServerState) -> str:
        """Why the own server, as it was seen, refuses writes because of its disk; "" where it doesn't."""
        # What it is told of snapshots is in a file, which needn't be read where all is well.
        return disk_trouble(state.facts) and disk_trouble(state.facts, snapshots=self.files.snapshots())

    def _started(self) -> tuple[bool, str]:
        state = self.watch.state
        if state.phase in (Phase.SERVING, Phase.LOADING, Phase.REFUSING):
            return True, f"the server is {state.phase}"
        return False, self.holds.waits_for or f"the server is {state.phase}"

    def _ready(self) -> tuple[bool, str]:
        state = self.watch.state
        # A drain may evict whoever isn't ready, so a replica stays it for as long as a failover may need its copy.
        why_not = ("" if state.may_be_promoted else state.not_ready) or self._refuses(state)
        if not why_not and not state.is_replica and is_without_its_shard(state.nodes, self.environment.pod):
            why_not = "is no replica of its shard's primary yet"
        return not why_not, why_not or "serves"

    def _refuses(self, state: ServerState) -> str:
        """Why a server that serves refuses writes; "" where it doesn't. Kubernetes shows no reason, so it is logged."""
        trouble = self.disk_trouble(state)
        if trouble != self._trouble:
            self._trouble = trouble
            if trouble:
                self.log.warning("disk", f"the server refuses writes and isn't ready: {trouble}")
            else:
                self.log.info("disk", "the server writes to its disk again")
        return f"refuses writes: {trouble}" if trouble else ""


def are_due(*, serving: bool, held_s: float, declared: bool, up_s: float) -> bool:
    """Whether to import what is heavy: at once where a start is held, else when the server serves and an agent may have
    something to do. `held_s` since when a start is held, `up_s` since when the agent runs, both in seconds.
    """
    return held_s > HELD_S or (serving and (declared or up_s > UNDECLARED_S))
