"""The loop that starts a reconcile when the health check fails, and maintains the Pod's role label."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, TypeAlias

from valkeyctl.agent.env import Environment
from valkeyctl.agent.monitor import ServerState
from valkeyctl.agent.reconcile.health import HealthDebouncer, HealthResult, judge
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.lock import ReconcileLock
    from valkeyctl.agent.reconcile.outcome import Declared, ReconcileResult
    from valkeyctl.dataplane.view import Role
    from valkeyctl.kube.client import Api

# ----------------------------------------------------------------------------------------------------------------------
# The role label on the own Pod of a cluster: for people, and for selectors of theirs. Nothing of ours relies on it.

CALM_S = 3.0
"""The first label waits for a quiet moment: while an instance starts, its processor time is better spent otherwise."""
LATEST_S = 30.0
SHORTEST_S, LONGEST_S = 5.0, 300.0


class RoleLabel:
    """Knows what the label says, and when to write it."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._written: Role | None = None
        self._began: float | None = None
        self._quiet_since: float | None = None
        self._not_before = 0.0
        self._pause_s = SHORTEST_S

    def wanted(self, judgement: HealthResult, now: float) -> Role | None:
        """The role to write now; None while there is nothing to write, or not yet."""
        if judgement.role is None:
            return None
        self._began = now if self._began is None else self._began
        if judgement.troubles:
            self._quiet_since = None
        elif self._quiet_since is None:
            self._quiet_since = now
        if judgement.role is self._written or now < self._not_before:
            return None
        turn_s = 0.5 * judgement.rank(self._environment.member)
        quiet = self._quiet_since is not None and now - self._quiet_since >= CALM_S + turn_s
        changed = self._written is not None
        return judgement.role if changed or quiet or now - self._began >= LATEST_S else None

    def write(self, api: Api, role: Role) -> None:
        """Write it. Idempotent. Errors: those of the API."""
        from valkeyctl.kube.client import path_of  # noqa: PLC0415 - imported when there is something to write
        from valkeyctl.kube.labels import ROLE_LABEL  # noqa: PLC0415 - imported when there is something to write

        place = self._environment
        path = path_of("v1", "pods", place.namespace, place.pod)
        api.merge(path, {"metadata": {"labels": {ROLE_LABEL: str(role)}}})
        self._written, self._pause_s = role, SHORTEST_S

    def failed(self, now: float) -> None:
        """It couldn't be written: not again at once."""
        self._not_before = now + self._pause_s
        self._pause_s = min(LONGEST_S, 2 * self._pause_s)


# ----------------------------------------------------------------------------------------------------------------------
# The part of the agent that heals: it judges the own server's view, and where something stays off, it tries to lead.
#
# At rest it asks nobody: no request to the API server, no Lease. What is heavy is imported when there is something to
# do. An API server that doesn't answer keeps it from healing, and nothing else: servers serve on.

Judge: TypeAlias = Callable[[Environment, ServerState, Collection[Member]], HealthResult]

SOURCE = "leader"
LOOK_S = 0.5
HELD_S = 2.0
"""How long a Lease that somebody else holds is left alone before it is looked at again."""
ADDRESSES_S, ADDRESSES_LONGEST_S = 1.0, 30.0
"""How often the addresses of agents that don't answer are asked for: seldom, the longer they stay away."""


class Leader:
    """See the module; `run` is its thread."""

    def __init__(
        self,
        runtime: Runtime,
        *,
        api: Callable[[], Api],
        judge: Judge = judge,
        turns: Callable[[Runtime, Api], ReconcileLock[Any]] | None = None,
        labels: bool = True,
    ) -> None:
        """`api` gives the connection to the API server, always the same. `judge` and `turns` are a cluster's
        where none are given. `labels`: whether it is for this part to label the own Pod with its role.
        """
        self._runtime = runtime
        self._api = api
        self._judge = judge
        self._make_turns = turns or _of_a_cluster
        self._made_turns: ReconcileLock[Any] | None = None
        self._patience = HealthDebouncer()
        self._label = RoleLabel(runtime.environment) if labels else None
        self._missing_since: dict[Member, float] = {}
        self._addresses_at, self._addresses_pause_s = float("-inf"), ADDRESSES_S
        self._told = ""

    def run(self) -> None:
        """Work until the agent is asked to end."""
        number = -1
        while not self._runtime.stopping.is_set():
            state = self._runtime.server.wait(after=number, timeout_s=LOOK_S)
            number = state.number
            if self._runtime.stopping.is_set():
                return
            self._runtime.beat(SOURCE)
            self.look(state)

    def look(self, state: ServerState) -> None:
        """Judge one look at the own server, and do what is due."""
        judgement = self._judge(self._runtime.environment, state, self._declared())
        self._note_the_missing(judgement, state)
        # First: to lead may take long.
        if self._label is not None:
            self._keep_label(self._label, judgement)
        now = time.monotonic()
        if self._patience.due(judgement, self._runtime.environment.member, now):
            self._lead(judgement)
        self._learn_addresses(judgement)

    def _declared(self) -> tuple[Member, ...]:
        state: Declared | None = self._made_turns.declared if self._made_turns is not None else None
        return () if state is None else state.members

    def _keep_label(self, label: RoleLabel, judgement: HealthResult) -> None:
        role = label.wanted(judgement, time.monotonic())
        if role is None:
            return
        try:
            label.write(self._api(), role)
            self._runtime.log.info(SOURCE, f"this Pod is labelled {role}")
        except ValkeyctlError as error:
            label.failed(time.monotonic())
            self._runtime.log.warning(SOURCE, f"the role label could not be written: {error}")

    def _note_the_missing(self, judgement: HealthResult, state: ServerState) -> None:
        """Since when each member has been silent to the own server, without a break; unknown while that is silent."""
        if not state.serving:
            self._missing_since.clear()
            return
        self._missing_since = {
            member: self._missing_since.get(member, state.at)
            for member in self._declared()
            if member not in judgement.alive
        }

    def _lead(self, judgement: HealthResult) -> None:
        if judgement.troubles:
            self._say(f"something is off: {'; '.join(judgement.troubles[:5])}")
        try:
            # A new trouble is everybody's; what is only to be told, somebody else may have told.
            after_others = self._patience.fresh and bool(judgement.troubles)
            turn = self._turns().take(after_others=after_others, missing_since=dict(self._missing_since))
        except ValkeyctlError as error:
            self._patience.tried(time.monotonic(), well=False)
            self._say(f"nothing can be healed now: {error}")
            return
        self._after(turn)

    def _after(self, turn: ReconcileResult) -> None:
        from valkeyctl.agent.reconcile.outcome import End  # noqa: PLC0415 - imported by now

        now = time.monotonic()
        if turn.end is End.HELD:
            self._patience.postpone(now, HELD_S)
            return
        # Who was before, or will be after, has told what there is to tell.
        self._patience.tried(now, well=turn.end.settled)
        why = f": {turn.why}" if turn.why else ""
        if turn.end in (End.RIGHT, End.HEALED):
            self._told = ""
            self._runtime.log.info(SOURCE, f"{turn.end.value}{why}")
        else:
            self._say(f"{turn.end.value}{why}")

    def _learn_addresses(self, judgement: HealthResult) -> None:
        """Ask the API server where agents are that don't answer, while that matters: a Pod that came back has another
        address, and a server that waits for what they tell can't wait for its own node table.
        """
        missing, now = self._runtime.peers.missing, time.monotonic()
        if not missing or (judgement.role is not None and not judgement.troubles):
            self._addresses_pause_s = ADDRESSES_S
            return
        if now - self._addresses_at < self._addresses_pause_s:
            return
        self._addresses_at = now
        self._addresses_pause_s = min(ADDRESSES_LONGEST_S, 1.5 * self._addresses_pause_s)
        try:
            from valkeyctl.kube.discovery import NamedDirectory  # noqa: PLC0415 - imported when it is needed

            place = self._runtime.environment
            at = place.namespace, place.instance
            found = NamedDirectory(self._api(), *at, sorted(missing), place.client_port, partly=True)()
        except ValkeyctlError as error:
            self._say(f"addresses can't be asked for: {error}")
            return
        self._runtime.peers.learn({member: endpoint.address for member, endpoint in found.items()})

    def _say(self, text: str) -> None:
        """Warn, once for each text: what stays as it is isn't told over and over."""
        if text != self._told:
            self._told = text
            self._runtime.log.warning(SOURCE, text)

    def _turns(self) -> ReconcileLock[Any]:
        if self._made_turns is None:
            self._made_turns = self._make_turns(self._runtime, self._api())
        return self._made_turns


def _of_a_cluster(runtime: Runtime, api: Api) -> ReconcileLock[Any]:
    from valkeyctl.agent.reconcile.lock import CLUSTER_DUTY, ReconcileLock  # noqa: PLC0415 - imported when it is needed

    return ReconcileLock(runtime, api, CLUSTER_DUTY)
