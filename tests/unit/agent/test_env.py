"""Tests of parsing the agent's environment variables."""

from __future__ import annotations

import pytest

from valkeyctl.agent.env import read_environment
from valkeyctl.dataplane.model import Address, Member

VARIABLES = {
    "POD_NAME": "sessions-s2-1",
    "POD_NAMESPACE": "data",
    "POD_IP": "10.1.2.3",
    "POD_HOST": "sessions-s2-1.sessions-headless.data.svc",
    "INSTANCE": "sessions",
}


def test_pod_variables_are_parsed() -> None:
    env = read_environment(VARIABLES)
    assert env.member == Member(2, 1)
    assert env.domain == "sessions-headless.data.svc"
    assert env.host_of(Member(0, 0)) == "sessions-s0-0.sessions-headless.data.svc"
    assert (env.client_port, env.agent_port) == (6379, 9379)
    assert not env.json_log


def test_member_of_a_deployment_pod_follows_from_its_host_name() -> None:
    env = read_environment({**VARIABLES, "POD_NAME": "sessions-s2-1-5d9c-x7k2p"})
    assert (env.member, env.member_name, env.pod) == (Member(2, 1), "sessions-s2-1", "sessions-s2-1-5d9c-x7k2p")
    assert not env.may_patch_pods
    assert read_environment(VARIABLES).may_patch_pods


def test_each_instance_has_its_own_bus_port() -> None:
    """A Pod that reuses the IP of another cluster's node must not receive that cluster's bus traffic."""
    environments = [
        {**VARIABLES, "INSTANCE": name, "POD_NAME": f"{name}-s2-1", "POD_NAMESPACE": namespace}
        for name in ("sessions", "carts")
        for namespace in ("data", "staging")
    ]
    ports = {read_environment(env).bus_port for env in environments}
    assert len(ports) == 4
    # NodePorts use 30000 to 32767, and Linux ephemeral ports lie above.
    assert all(20_000 <= port < 30_000 for port in ports)


@pytest.mark.parametrize("name", sorted(VARIABLES))
def test_missing_variable_is_named(name: str) -> None:
    with pytest.raises(ValueError, match=f"{name} is missing"):
        read_environment({**VARIABLES, name: ""})


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"POD_NAME": "other-s0-0"}, "not a Pod of the instance"),
        ({"POD_NAME": "sessions-s0"}, "not a Pod of the instance"),
        ({"AGENT_PORT": "0"}, "AGENT_PORT is not a port"),
        ({"VALKEY_PORT": "70000"}, "VALKEY_PORT is not a port"),
        ({"AGENT_LOG": "xml"}, "text or json"),
    ],
)
def test_invalid_value_is_rejected(changed: dict[str, str], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read_environment({**VARIABLES, **changed})


@pytest.mark.parametrize(
    ("host", "member"),
    [
        ("sessions-s0-1.sessions-headless.data.svc", Member(0, 1)),
        ("sessions-s0-1.sessions-headless.other.svc", None),
        ("orders-s0-1.sessions-headless.data.svc", None),
        ("sessions-s0-1", None),
        ("", None),
    ],
)
def test_only_hosts_of_own_instance_are_members(host: str, member: Member | None) -> None:
    """A Pod of another instance may reuse a member's IP."""
    assert read_environment(VARIABLES).member_of(host) == member


def test_architecture_defaults_to_cluster() -> None:
    env = read_environment(VARIABLES)
    assert (env.architecture, env.automatic_failover_s, env.sentinels) == ("cluster", None, ())


def test_replication_variables_are_parsed() -> None:
    variables = {
        **VARIABLES,
        "POD_NAME": "sessions-s0-1",
        "VALKEY_ARCHITECTURE": "replica",
        "VALKEY_AUTOMATIC_FAILOVER": "10",
    }
    assert read_environment(variables).automatic_failover_s == 10
    assert read_environment({**variables, "VALKEY_AUTOMATIC_FAILOVER": "no"}).automatic_failover_s is None
    with_sentinels = {**VARIABLES, "VALKEY_ARCHITECTURE": "failover", "VALKEY_SENTINEL_NAME": "data.sessions"}
    env = read_environment({**with_sentinels, "VALKEY_SENTINELS": "one:26379,fd00::1:26380"})
    assert env.sentinels == (Address("one", 26379), Address("fd00::1", 26380))
    assert env.sentinel_name == "data.sessions"


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"VALKEY_ARCHITECTURE": "shards"}, "cluster, replica or failover"),
        ({"VALKEY_ARCHITECTURE": "failover"}, "VALKEY_SENTINEL_NAME is missing"),
        ({"VALKEY_AUTOMATIC_FAILOVER": "soon"}, "number of seconds"),
        ({"VALKEY_SENTINELS": "one"}, "list of host:port"),
    ],
)
def test_invalid_replication_value_is_rejected(changed: dict[str, str], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read_environment({**VARIABLES, **changed})
