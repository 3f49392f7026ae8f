"""The passwords that servers accept when a switch of the password Secret is interrupted, changed or finished."""

import time
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.passwords import secret_object
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.changes import assignment, change
from tests.unit.providers.instance import NAMESPACE, OWNER, props
from valkeyctl.dataplane.auth.acl import DEFAULT, OPERATOR
from valkeyctl.dataplane.auth.system_secret import EXPIRES_KEY, GRACE_S, SystemSecret, next_key, previous_key
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import PASSWORD_VOLUME, SHARD_LABEL, instance_labels, system_secret_name
from valkeyctl.kube.records.desired_state import ConnectionSecretSpec
from valkeyctl.kube.records.serialization import encode
from valkeyctl.kube.records.status import InstanceStatus, write_status
from valkeyctl.operations.steps.auth import secret_switch

SYSTEM = f"{NAMESPACE}/secrets/{system_secret_name('sessions')}"


def store(fake: FakeApi, secret: str, password: str) -> dict[str, Any]:
    """Write a password Secret, and return the inputs that refer to it."""
    fake.put(f"{NAMESPACE}/secrets/{secret}", secret_object({"password": password}))
    spec = ConnectionSecretSpec(
        name="sessions-connection", user=DEFAULT, password_secret=secret, password_keys=("password",)
    )
    return props(fake, client_secret={"secretName": secret, "key": "password"}, connection_secrets=[encode(spec)])


def system(fake: FakeApi) -> SystemSecret:
    return SystemSecret.from_object(fake.objects[SYSTEM])


@pytest.fixture
def unfinished(fake: FakeApi, api: Api) -> dict[str, Any]:
    """Interrupt a switch from password A in Secret a to password B in Secret b, and return its inputs."""
    fake.put(SYSTEM, secret_object({OPERATOR: "current", previous_key(OPERATOR): "leaked", EXPIRES_KEY: "1"}))
    pod = {
        "metadata": {"labels": instance_labels("sessions") | {SHARD_LABEL: "0"}},
        "spec": {"volumes": [{"name": PASSWORD_VOLUME, "secret": {"secretName": "a"}}]},
        "status": {"phase": "Running"},
    }
    fake.put(f"{NAMESPACE}/pods/sessions-s0-0", pod)
    store(fake, "sessions-connection", "A")
    inputs = store(fake, "b", "B")
    secret_switch.begin(assignment(inputs), assignment(store(fake, "a", "A")), api)
    status = InstanceStatus("Degraded", desired=assignment(inputs).published(formed=False))
    write_status(api, "valkey", "sessions", OWNER, status)
    store(fake, "sessions-connection", "B")
    return inputs


@pytest.mark.parametrize("secret", ["a", "c"])
def test_switch_to_a_third_password_is_refused(fake: FakeApi, unfinished: dict[str, Any], secret: str) -> None:
    with pytest.raises(ChangeRefusedError, match="third password"):
        secret_switch.check(change(unfinished, store(fake, secret, "C")))


@pytest.mark.parametrize(
    ("secret", "password", "other"),
    [("b", "B", "A"), ("c", "B", "A"), ("a", "A", "B"), ("c", "A", "B"), ("b", "C", "A")],
    ids=["resumed", "resumed under a new name", "reverted", "reverted under a new name", "changed in place"],
)
def test_old_and_new_pods_accept_each_others_password(
    fake: FakeApi, api: Api, unfinished: dict[str, Any], *, secret: str, password: str, other: str
) -> None:
    inputs = store(fake, secret, password)
    secret_switch.check(change(unfinished, inputs))
    secret_switch.begin(assignment(inputs), assignment(unfinished), api)
    assert system(fake).overlap(DEFAULT, password.encode()) == other.encode()
    assert system(fake).overlap(DEFAULT, other.encode()) == password.encode()


def test_next_switch_may_follow_a_finished_one(fake: FakeApi, api: Api, unfinished: dict[str, Any]) -> None:
    secret_switch.finish(assignment(unfinished), api, Mock())
    inputs = store(fake, "c", "C")
    secret_switch.check(change(unfinished, inputs))
    secret_switch.begin(assignment(inputs), assignment(unfinished), api)
    assert system(fake).overlap(DEFAULT, b"C") == b"B"


@pytest.mark.parametrize("data", [{}, {next_key(DEFAULT): "G", previous_key(DEFAULT): "C", next_key(OPERATOR): "H"}])
def test_other_rotations_are_left_alone(
    fake: FakeApi, api: Api, unfinished: dict[str, Any], data: dict[str, str]
) -> None:
    fake.put(SYSTEM, secret_object(data))
    before = system(fake)
    inputs = store(fake, "b", "C")
    secret_switch.check(change(unfinished, inputs))
    secret_switch.begin(assignment(inputs), assignment(unfinished), api)
    secret_switch.finish(assignment(inputs), api, Mock())
    assert system(fake) == before


def test_new_pod_gets_only_the_replaced_password_for_the_grace_period(
    fake: FakeApi, api: Api, unfinished: dict[str, Any]
) -> None:
    secret_switch.finish(assignment(unfinished), api, Mock())
    assert system(fake).previous(DEFAULT) == b"A"
    assert system(fake).accepted(OPERATOR) == (b"current",)
    assert int(system(fake).data[EXPIRES_KEY]) <= time.time() + GRACE_S
