"""The behavior of real servers and agents on which the transfer of an idle primary's Lease relies (ADR 15)."""

from __future__ import annotations

import time

from tests.agent.group_pods import FIRST, SECOND, THIRD
from tests.agent.pods import eventually, silenced
from tests.agent.topologies import LEASE, formed_group
from valkeyctl.agent.failover.lease.activity import ClientActivity
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.replication.model import INFO_WITH_STATS, NO_PRIMARY
from valkeyctl.dataplane.server_info import ServerInfo

QUIET_POLLS = 10
POLL_S = 0.3


def test_only_clients_count_as_activity() -> None:
    with formed_group("9.1", LEASE, replicas=1, repl_ping_replica_period="1") as (pods, _):
        activity = ClientActivity()

        def is_served() -> bool:
            nonlocal activity
            reply = str(pods.execute(FIRST, *map(str, INFO_WITH_STATS)))
            now = time.monotonic()
            activity = activity.after(ServerInfo(parse_info(reply.encode())), now)
            return activity.served_at == now

        is_served()
        for command in (
            ("GET", "missing"),
            ("PUBLISH", "channel", "message"),
            ("SET", "key", "value", "EX", 1),
            ("HSETEX", "hash", "EX", 2, "FIELDS", 1, "field", "value"),
        ):
            pods.execute(FIRST, *command)
            assert is_served(), command

        for _ in range(QUIET_POLLS):
            time.sleep(POLL_S)
            assert not is_served(), "pings, expiry and the agents are no clients"
        assert (activity.last_poll.fields["expired_keys"], activity.last_poll.fields["expired_fields"]) == ("1", "1")


def test_holder_promotes_its_demoted_server_again_without_its_replicas() -> None:
    """Otherwise the Lease would expire, and a write that arrived just before the demotion would be lost."""
    with formed_group("9.1", LEASE, appendonly="yes") as (pods, _):
        replicas = [pods.pods[SECOND], pods.pods[THIRD]]
        with silenced(process for pod in replicas for process in (pod.agent, pod.container)):
            pods.execute(FIRST, "REPLICAOF", NO_PRIMARY.host, NO_PRIMARY.port)
            eventually(lambda: pods.info(FIRST)["role"] == "master", pods)
        eventually(lambda: pods.settled(FIRST), pods)
