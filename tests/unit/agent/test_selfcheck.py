"""An agent's check of what it needs in a failover, up to the condition, and the replacement of its token."""

import io
import socket
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.desired_states import group_state
from tests.unit.agent.fakes import fake_local
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import pod, store
from valkeyctl.agent.env import SELF_CHECK_PATH, Environment
from valkeyctl.agent.http import AgentHttpServer, Request
from valkeyctl.agent.log import Log
from valkeyctl.agent.metrics import selfcheck
from valkeyctl.agent.metrics.selfcheck import Problem, SelfCheck
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.endpointslices import slice_path
from valkeyctl.kube.leases.primary import primary_lease_path
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.desired_state import write_desired_state
from valkeyctl.operations.steps.pods import agents
from valkeyctl.operations.steps.pods.agents import AgentChecks, check_agents, replace_rejected_tokens

POD, PEER = "sessions-s0-0", Member(0, 1)
ENVIRONMENT = Environment(POD, "valkey", "sessions", "", "", Member(0, 0), architecture="replica")
LEASE = primary_lease_path("valkey", "sessions")


class Agent:
    """The self-check of a healthy agent with Lease failover, behind its HTTP route. Tests break its collaborators."""

    def __init__(self, token_file: Path) -> None:
        self.fake, self.token_file, self.operation = FakeApi(), token_file, Mock()
        self.api = connect(self.fake.kubeconfig, None)
        token_file.write_text(str(token_file))
        write_desired_state(self.api, "valkey", group_state("owner", "sessions", "replica", 1))
        for path in (LEASE, slice_path("valkey", "sessions-rw"), "/api/v1/namespaces/valkey/secrets/sessions-system"):
            self.fake.put(path, {})
        running = [{"name": "agent", "state": {"running": {}}}]
        store(self.fake, *(pod(0, ordinal, initContainerStatuses=running) for ordinal in (0, 1)))
        own = Api(replace(self.api.target, user={"tokenFile": str(token_file)}))
        local = fake_local(environment=replace(ENVIRONMENT, automatic_failover_s=10), api=lambda: own)
        local.with_own_api = lambda: local
        self.peers = Mock(query=Mock(return_value={PEER: None}))
        self.threads, self.mode = Mock(alive=lambda: (True, "")), Mock(failover_problem=lambda: "")
        self.check = SelfCheck(local, self.peers, self.threads, self.mode)
        self.server = AgentHttpServer("127.0.0.1", 0, {SELF_CHECK_PATH: self.check.respond}, Log(to=io.StringIO()))

    def revoke_token(self) -> None:
        self.fake.revoked_tokens.add(self.token_file.read_text())

    def repair(self, token: str) -> int:
        """Replace the rejected tokens as `pulumi up` does, if the API server issues `token`."""
        api = Mock(items=self.api.items, create=lambda *_: {"status": {"token": token}})
        return replace_rejected_tokens(MemberDiscovery(api, "valkey", "sessions"), self.operation)

    def reason(self, *, is_ready: bool = True) -> str:
        """Return the reason of `FailoverReady`, or "" if the condition is absent."""
        found = check_agents(self.api, "valkey", [POD]).conditions(is_ready=is_ready, can_fail_over=True)
        return "".join(condition.reason for condition in found)


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    agent, stopping = Agent(tmp_path / "token"), threading.Event()
    threading.Thread(target=agent.server.run, args=(Worker(stopping),), daemon=True).start()
    monkeypatch.setattr(agents, "open_tunnel", lambda *_: socket.create_connection(agent.server.server_address))
    monkeypatch.setattr(agents, "CONFIRM_AFTER_S", 0.05)
    monkeypatch.setattr(agents, "REPLACE_TIMEOUT_S", 2)
    monkeypatch.setattr(selfcheck, "REUSE_S", 0)
    yield agent
    stopping.set()
    agent.fake.close()


def failing(method: str, path: str, status: int) -> Callable[[Agent], None]:
    return lambda agent: setattr(agent.fake, "fault", lambda m, p: status if m == method and path in p else None)


@pytest.mark.parametrize(
    ("fault", "reason", "if_not_ready"),
    [
        (Agent.revoke_token, Problem.TOKEN, Problem.TOKEN),
        (failing("PUT", "sessions-primary", 403), Problem.PERMISSION, Problem.PERMISSION),
        (failing("PUT", "sessions-rw", 403), Problem.PERMISSION, Problem.PERMISSION),
        (lambda agent: agent.fake.denied_verbs.add("create"), Problem.PERMISSION, Problem.PERMISSION),
        (failing("GET", POD, 500), Problem.API, Problem.API),
        (lambda agent: agent.peers.query.return_value.clear(), Problem.PEER, ""),
        (lambda agent: setattr(agent.mode, "failover_problem", lambda: "no majority"), Problem.SENTINELS, ""),
        (lambda agent: setattr(agent.threads, "alive", lambda: (False, "no heartbeat")), Problem.HUNG, ""),
    ],
)
def test_fault_is_reported(agent: Agent, fault: Callable[[Agent], None], reason: str, if_not_ready: str) -> None:
    fault(agent)
    assert (agent.reason(), agent.reason(is_ready=False)) == (reason, if_not_ready)


@pytest.mark.parametrize(
    "event",
    [
        failing("PUT", "sessions-primary", 409),
        lambda agent: agent.fake.remove(LEASE),
        lambda agent: agent.peers.query.configure_mock(side_effect=[{}, {PEER: None}]),
        lambda agent: (agent.peers.query.return_value.clear(), store(agent.fake, pod(0, 1, conditions=[]))),
        lambda agent: setattr(agent.mode, "failover_problem", Mock(side_effect=["no majority", ""])),
    ],
    ids=["concurrent renewal", "deleted Lease", "peer has moved", "peer is being replaced", "single failure"],
)
def test_ordinary_event_is_not_reported_and_nothing_is_written(agent: Agent, event: Callable[[Agent], object]) -> None:
    event(agent)
    version = agent.fake.now
    assert (agent.reason(), agent.fake.now) == ("AgentsReady", version)


def test_slow_dry_runs_do_not_add_up(agent: Agent) -> None:
    both_in_flight = threading.Barrier(2, timeout=selfcheck.API_TIMEOUT_S)

    def hold(method: str, _path: str) -> None:
        if method == "PUT":
            both_in_flight.wait()

    agent.fake.fault = hold
    assert agent.reason() == "AgentsReady"


def test_agent_that_refuses_the_check_gives_no_condition(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agents, "SELF_CHECK_PATH", "/unknown")
    assert agent.reason() == ""


def test_metric_ignores_a_brief_outage_and_checks_rarely(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(selfcheck, "time", clock)
    monkeypatch.setattr(
        selfcheck, "threading", Mock(Thread=lambda target, args, **_: Mock(start=lambda: target(*args)))
    )

    def scrape_for(seconds: int, status: int | None) -> list[bool]:
        agent.fake.fault, values = lambda *_: status, []
        for _ in range(seconds // 10):
            clock.now += 10
            values.append(agent.check.is_ready())
        return values

    assert all(scrape_for(900, None))
    assert agent.peers.query.call_count == 3
    assert all(scrape_for(110, 503) + scrape_for(100, None))
    assert not scrape_for(430, 503)[-1]
    assert scrape_for(30, None)[-1]


def test_rejected_token_is_replaced_until_the_kubelet_renews_it(agent: Agent) -> None:
    assert agent.repair("unused") == 0
    agent.revoke_token()
    assert agent.repair("new") > 0
    assert (agent.reason(), agent.fake.headers[-1]["authorization"]) == ("AgentsReady", "Bearer new")
    agent.fake.revoked_tokens.add("new")
    agent.token_file.write_text("renewed")
    assert (agent.reason(), agent.fake.headers[-1]["authorization"]) == ("AgentsReady", "Bearer renewed")
    agent.operation.warn.assert_not_called()


def test_token_is_refused_if_it_is_not_needed_or_does_not_work(agent: Agent) -> None:
    agent.check.respond(Request("POST", SELF_CHECK_PATH, body=b"foreign"))
    assert "Bearer foreign" not in {headers["authorization"] for headers in agent.fake.headers}
    agent.revoke_token()
    agent.fake.revoked_tokens.add("foreign")
    with pytest.raises(BlockedError, match="still rejects"):
        agent.repair("foreign")


def test_container_that_has_taken_the_port_of_a_stopped_agent_gets_no_token(agent: Agent) -> None:
    stopped = [{"name": "agent", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]
    store(agent.fake, *(pod(0, ordinal, initContainerStatuses=stopped) for ordinal in (0, 1)))
    agent.revoke_token()
    assert agent.repair("new") == 0


def test_silent_agent_is_named_if_another_token_was_rejected(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    def open_tunnel(_api: Api, _namespace: str, name: str, *_: object) -> socket.socket:
        return socket.create_connection(agent.server.server_address if name == POD else ("127.0.0.1", 1))

    monkeypatch.setattr(agents, "open_tunnel", open_tunnel)
    assert agent.repair("unused") == 0
    agent.revoke_token()
    assert agent.repair("new") == 1
    assert ["sessions-s0-1" in call.args[0] for call in agent.operation.warn.call_args_list] == [True]


def test_missing_permission_of_the_deployer_is_named(agent: Agent) -> None:
    agent.revoke_token()
    failing("POST", "/token", 403)(agent)
    with pytest.raises(BlockedError) as error:
        replace_rejected_tokens(MemberDiscovery(agent.api, "valkey", "sessions"), agent.operation)
    assert "serviceaccounts/token" in error.value.remedy


def test_body_that_is_no_token_is_rejected(agent: Agent) -> None:
    for body in (b"x" * 20_000, b"\xff", b"a\r\nb"):
        assert agent.check.respond(Request("POST", SELF_CHECK_PATH, body=body)).status == 400


@pytest.mark.parametrize(
    ("problems", "is_confirmed"),
    [
        ({}, False),
        ({"a": {}, "b": {Problem.PEER: ""}}, True),
        ({"a": {}, "b": {Problem.TOKEN: ""}}, False),
        ({"a": {}, "b": {Problem.API: ""}}, False),
    ],
)
def test_update_skips_its_check_only_after_the_tokens_were_confirmed(
    problems: dict[str, dict[str, str]], *, is_confirmed: bool
) -> None:
    assert AgentChecks(problems).confirms_tokens is is_confirmed
