"""Who the agent is, out of its environment."""

from __future__ import annotations

import pytest

from valkeyctl.agent.env import read_environment
from valkeyctl.dataplane.model import Address, Member

GIVEN = {
    "POD_NAME": "sessions-s2-1",
    "POD_NAMESPACE": "data",
    "POD_IP": "10.1.2.3",
    "POD_HOST": "sessions-s2-1.sessions-headless.data.svc",
    "INSTANCE": "sessions",
}


def test_what_the_pod_template_gives() -> None:
    place = read_environment(GIVEN)
    assert place.member == Member(2, 1)
    assert place.domain == "sessions-headless.data.svc"
    assert place.host_of(Member(0, 0)) == "sessions-s0-0.sessions-headless.data.svc"
    assert (place.client_port, place.agent_port) == (6379, 9379)
    assert not place.json_log


def test_each_cluster_has_a_port_of_its_own_for_the_bus() -> None:
    """Who is given an address that was another cluster's node's finds nobody there."""
    places = [
        {**GIVEN, "INSTANCE": name, "POD_NAME": f"{name}-s2-1", "POD_NAMESPACE": namespace}
        for name in ("sessions", "carts")
        for namespace in ("data", "staging")
    ]
    ports = {read_environment(place).bus_port for place in places}
    assert len(ports) == 4
    # Kubernetes takes 30000 to 32767 for nodes, Linux those above for connections.
    assert all(20_000 <= port < 30_000 for port in ports)


@pytest.mark.parametrize("name", sorted(GIVEN))
def test_names_what_is_missing(name: str) -> None:
    with pytest.raises(ValueError, match=f"{name} is missing"):
        read_environment({**GIVEN, name: ""})


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"POD_NAME": "other-s0-0"}, "not a Pod of the instance"),
        ({"POD_NAME": "sessions-s0"}, "not a Pod of the instance"),
        ({"AGENT_PORT": "0"}, "AGENT_PORT is not a port"),
        ({"VALKEY_PORT": "70000"}, "VALKEY_PORT is not a port"),
        ({"AGENT_LOG": "xml"}, "text or json"),
    ],
)
def test_refuses_what_makes_no_sense(changed: dict[str, str], why: str) -> None:
    with pytest.raises(ValueError, match=why):
        read_environment({**GIVEN, **changed})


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
def test_only_names_of_the_own_instance_are_members(host: str, member: Member | None) -> None:
    """Another instance's Pod may have an address of ours."""
    assert read_environment(GIVEN).member_of(host) == member


def test_a_cluster_s_template_says_nothing_of_datasets() -> None:
    place = read_environment(GIVEN)
    assert (place.architecture, place.automatic_failover_s, place.sentinels) == ("cluster", None, ())


def test_what_the_template_of_a_dataset_gives() -> None:
    given = {**GIVEN, "POD_NAME": "sessions-s0-1", "VALKEY_ARCHITECTURE": "replica", "VALKEY_AUTOMATIC_FAILOVER": "10"}
    assert read_environment(given).automatic_failover_s == 10
    assert read_environment({**given, "VALKEY_AUTOMATIC_FAILOVER": "no"}).automatic_failover_s is None
    watched = {**GIVEN, "VALKEY_ARCHITECTURE": "failover", "VALKEY_SENTINEL_NAME": "data.sessions"}
    place = read_environment({**watched, "VALKEY_SENTINELS": "one:26379,fd00::1:26380"})
    assert place.sentinels == (Address("one", 26379), Address("fd00::1", 26380))
    assert place.sentinel_name == "data.sessions"


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"VALKEY_ARCHITECTURE": "shards"}, "cluster, replica or failover"),
        ({"VALKEY_ARCHITECTURE": "failover"}, "VALKEY_SENTINEL_NAME is missing"),
        ({"VALKEY_AUTOMATIC_FAILOVER": "soon"}, "number of seconds"),
        ({"VALKEY_SENTINELS": "one"}, "list of host:port"),
    ],
)
def test_refuses_what_makes_no_sense_for_a_dataset(changed: dict[str, str], why: str) -> None:
    with pytest.raises(ValueError, match=why):
        read_environment({**GIVEN, **changed})
