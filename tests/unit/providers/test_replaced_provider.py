"""Tests of refusing Kubernetes provider changes that would make Pulumi replace every object."""

import json
from typing import Any

import pytest
from pulumi.runtime import rpc

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.operations.changes import change
from tests.unit.providers.test_providers import OBJECTS, OTHER, SECRET, props
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.operations.preflight.immutable import refuse_replaced_provider
from valkeyctl.providers.preflight import PreflightProvider


def kubeconfig(server: str = "https://one", token: str = "first") -> str:  # noqa: S107 - not a real token
    contexts = [{"name": "prod", "context": {"cluster": "prod", "user": "me"}}]
    clusters = [{"name": "prod", "cluster": {"server": server}}]
    users = [{"name": "me", "user": {"token": token}}]
    return json.dumps({"current-context": "prod", "contexts": contexts, "clusters": clusters, "users": users})


def inputs(config: str | None = None, provider: str | None = rpc.UNKNOWN, **more: Any) -> dict[str, Any]:
    return {"instance": "sessions", "kubeconfig": config or kubeconfig(), "provider_id": provider, **more}


MOVED = kubeconfig("https://two")


def test_new_api_server_address_is_refused() -> None:
    with pytest.raises(ChangeRefusedError, match="cluster_identifier"):
        refuse_replaced_provider(change(inputs(), inputs(MOVED)))


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        ({}, inputs()),
        (inputs(), inputs(kubeconfig(token="second"))),  # noqa: S106
        (inputs(), inputs(MOVED, "known-id")),
        (inputs(), inputs(MOVED, None)),  # the managed provider has a constant identifier
        (inputs(), inputs(MOVED, context=rpc.UNKNOWN)),
        (inputs() | {"kubeconfig": None}, inputs() | {"kubeconfig": None, "context": "other"}),
    ],
)
def test_change_that_replaces_nothing_is_accepted(olds: dict[str, Any], news: dict[str, Any]) -> None:
    refuse_replaced_provider(change(olds, news))


def test_unknown_provider_id_does_not_skip_preflight_checks(fake: FakeApi) -> None:
    fake.put(SECRET, owned(OTHER))
    checked = PreflightProvider().check({}, props(fake, objects=OBJECTS, provider_id=rpc.UNKNOWN))
    assert len(checked.failures) == 1
    fake.objects.clear()
    assert "provider_id" not in PreflightProvider().check({}, props(fake, objects=[], provider_id="known")).inputs
