"""Authentication while the password in the Secret changes."""

from base64 import b64encode
from functools import partial

import pytest

from tests.dataplane.replication_group import ReplicationGroup, spec_of
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.errors import AuthFailedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.portforward import DIRECT
from valkeyctl.operations.inputs.props import InstanceRef
from valkeyctl.operations.inputs.session import SecretDialer, dialer_of

pytestmark = pytest.mark.core

SECRET = "/api/v1/namespaces/valkey/secrets/sessions-auth"  # noqa: S105 - a path
FIRST, SECOND = Member(0, 0), Member(0, 1)


def put_password(fake: FakeApi, password: str) -> None:
    fake.put(SECRET, {"data": {"password": b64encode(password.encode()).decode()}})


def test_dialer_uses_old_or_new_password_per_server(fake: FakeApi) -> None:
    put_password(fake, "former")
    reference = {"user": None, "secretName": "sessions-auth", "key": "password"}
    with ReplicationGroup(spec_of(1), "9.1", password="former") as group:  # noqa: S106 - of these servers alone
        group.start()
        endpoints = group.directory()
        ref = InstanceRef("valkey", "sessions", transport=DIRECT, credentials=reference)
        dialer = SecretDialer(partial(dialer_of, ref, connect(fake.kubeconfig, None)))

        def authenticates(member: Member) -> bool:
            with dialer.dial(endpoints[member], 5.0) as client:
                return client.execute(("PING",)) == [b"PONG"]

        assert authenticates(FIRST)
        group.execute(SECOND, "CONFIG", "SET", "requirepass", "changed")
        with pytest.raises(AuthFailedError):
            authenticates(SECOND)
        put_password(fake, "changed")
        assert authenticates(SECOND)
        assert dialer.credentials.password == "changed"  # noqa: S105
        assert authenticates(FIRST), "this server still has the old password"
        request_count = len(fake.seen)
        assert authenticates(SECOND)
        assert len(fake.seen) == request_count, "known passwords are cached"
