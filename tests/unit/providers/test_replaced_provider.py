"""A program's own Kubernetes provider that reaches the cluster otherwise: what Pulumi would replace is refused."""

import json
from contextlib import nullcontext
from typing import Any

import pytest
from pulumi.runtime import rpc

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from tests.unit.providers.test_providers import OBJECTS, OTHER, SECRET, props
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.providers.replace_guard import refuse_replaced_provider


def kubeconfig(server: str = "https://one", token: str = "first") -> str:  # noqa: S107 - none that anybody takes
    contexts = [{"name": "prod", "context": {"cluster": "prod", "user": "me"}}]
    clusters = [{"name": "prod", "cluster": {"server": server}}]
    users = [{"name": "me", "user": {"token": token}}]
    return json.dumps({"current-context": "prod", "contexts": contexts, "clusters": clusters, "users": users})


def inputs(config: str | None = None, provider: str | None = rpc.UNKNOWN, **more: Any) -> dict[str, Any]:
    return {"instance": "sessions", "kubeconfig": config or kubeconfig(), "provider_id": provider, **more}


MOVED = kubeconfig("https://two")


def test_an_address_for_which_pulumi_would_replace_every_object_is_refused() -> None:
    with pytest.raises(ChangeRefusedError, match="cluster_identifier"):
        refuse_replaced_provider(inputs(), inputs(MOVED))


@pytest.mark.parametrize(
    ("olds", "news"),
    [
        ({}, inputs()),
        (inputs(), inputs(kubeconfig(token="second"))),  # noqa: S106
        (inputs(), inputs(MOVED, "known, so that it stays")),
        (inputs(), inputs(MOVED, None)),  # our own provider has an identifier that never changes
        (inputs(), inputs(MOVED, context=rpc.UNKNOWN)),
        (inputs() | {"kubeconfig": None}, inputs() | {"kubeconfig": None, "context": "other"}),
    ],
)
def test_everything_else_goes_on(olds: dict[str, Any], news: dict[str, Any]) -> None:
    refuse_replaced_provider(olds, news)


@pytest.mark.parametrize(
    ("had", "has", "refused"),
    [("valkey", "prod", True), ("prod", "prod", False), (None, "prod", False), ("valkey", None, False)],
)
def test_a_provider_that_pulumi_takes_for_another_cluster_is_refused(
    had: str | None, has: str | None, *, refused: bool
) -> None:
    """As when a program gives a running instance a provider of its own. A first identifier replaces nothing."""
    olds, news = inputs(provider="one", cluster_identifier=had), inputs(provider="two", cluster_identifier=has)
    with pytest.raises(ChangeRefusedError, match="cluster_identifier='valkey'") if refused else nullcontext():
        refuse_replaced_provider(olds, news)


def test_a_provider_that_is_only_being_made_hides_nothing_from_a_preview(fake: FakeApi) -> None:
    fake.put(SECRET, owned(OTHER))
    checked = PreflightProvider().check({}, props(fake, objects=OBJECTS, provider_id=rpc.UNKNOWN))
    assert len(checked.failures) == 1
    fake.objects.clear()
    assert "provider_id" not in PreflightProvider().check({}, props(fake, objects=[], provider_id="known")).inputs
