"""Signing in while somebody changes the password in the Secret."""

from __future__ import annotations

from base64 import b64encode

import pytest

from tests.dataplane.replication_group import ReplicationGroup, spec_of
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.errors import AuthFailedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import connect
from valkeyctl.kube.portforward import DIRECT
from valkeyctl.operations.session import dialer_by_secret

pytestmark = pytest.mark.core

SECRET = "/api/v1/namespaces/valkey/secrets/sessions-auth"  # noqa: S105 - a path
FIRST, SECOND = Member(0, 0), Member(0, 1)


def put(fake: FakeApi, password: str) -> None:
    fake.put(SECRET, {"data": {"password": b64encode(password.encode()).decode()}})


def test_each_server_is_told_the_password_that_it_takes(fake: FakeApi) -> None:
    put(fake, "former")
    reference = {"user": None, "secretName": "sessions-auth", "key": "password"}
    with ReplicationGroup(spec_of(1), "9.1", password="former") as dataset:  # noqa: S106 - of these servers alone
        dataset.start()
        at = dataset.directory()
        dialer = dialer_by_secret(DIRECT, connect(fake.kubeconfig, None), "valkey", reference, instance="sessions")

        def signs_in(member: Member) -> bool:
            with dialer.dial(at[member], 5.0) as client:
                return bool(client.execute_command("PING"))

        assert signs_in(FIRST)
        dataset.ask(SECOND, "CONFIG", "SET", "requirepass", "changed")
        with pytest.raises(AuthFailedError):
            signs_in(SECOND)
        put(fake, "changed")
        assert signs_in(SECOND)
        assert dialer.credentials.password == "changed"  # noqa: S105
        assert signs_in(FIRST), "it takes the former one still"
        asked = len(fake.seen)
        assert signs_in(SECOND)
        assert len(fake.seen) == asked, "what is known needs no look"
