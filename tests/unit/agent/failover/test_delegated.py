"""The Sentinels to which a delegated switchover may send their password."""

import time
from dataclasses import replace
from http import HTTPStatus
from unittest.mock import Mock, patch

import pytest

from valkeyctl.agent.failover.delegated import DelegatedSwitchover
from valkeyctl.agent.http import Request
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.replication.clients import Participant, PlannedSwitchover
from valkeyctl.kube.records.delegation import PATH, Delegation

SERVER = Participant(0, "server", "server", "10.0.0.1", 6379)
SENTINEL = Participant(0, "sentinel", "sentinel", "10.0.0.2", 26379)
FORGED = (replace(SENTINEL, address=SERVER.address), replace(SENTINEL, port=1), replace(SENTINEL, ordinal=1))


@pytest.mark.parametrize("has_desired_state", [True, False])
@pytest.mark.parametrize("witness", [SENTINEL, *FORGED])
def test_agent_connects_only_to_its_own_sentinels(witness: Participant, *, has_desired_state: bool) -> None:
    addresses = (Address(SENTINEL.host, SENTINEL.port),)
    local = Mock(environment=Mock(member=Mock(ordinal=0), sentinels=() if has_desired_state else addresses))
    local.files.passwords.return_value = [b"key"]
    group = Mock(dns=Mock(resolve={SENTINEL.host: SENTINEL.address}.get))
    group.desired.current = Mock(replication=Mock(sentinel=Mock(addresses=addresses))) if has_desired_state else None
    handler = DelegatedSwitchover(local, group, Mock())
    planned = PlannedSwitchover(SERVER, SERVER, Address(SERVER.host, SERVER.port), sentinels=(SENTINEL, witness))
    body = Delegation(planned, time.time() + 1).signed(b"key").encode()
    with patch.object(handler, "_connect") as connect:
        response = handler.respond(Request("POST", PATH, body=body))
    assert connect.called == (witness == SENTINEL)
    assert response.status == (HTTPStatus.OK if connect.called else HTTPStatus.CONFLICT)
