"""Selection of the Kubernetes provider: one that the component creates, or one that the program passes in."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import pulumi
import pulumi_kubernetes as kubernetes

from valkeyctl.providers import Connection
from valkeyctl.providers.pulumi_compat import ProviderInputs

#: Constant, so that nothing is ever replaced because a kubeconfig changed: a renewed certificate, another file, a
#: context that is pinned at last. A stack doesn't move to another cluster; that is a new stack.
CLUSTER_IDENTIFIER = "valkey"

#: Settings of a Kubernetes provider that the way to the Pods can't follow, with the reason.
_REFUSED = {
    "cluster": "its Pods are reached by a context of the kubeconfig; name one that leads to that cluster",
    "renderYamlToDirectory": "objects in files have no Pods that could be Valkey",
    "enableServerSideApply: false": "volumes that were kept, and what a killed `pulumi up` made, couldn't be taken up",
}
_TEXTS = ("cluster", "context", "kubeconfig", "namespace")
#: Arguments that travel as JSON: their names in the engine, and what holds where the program says nothing.
_ENCODED: Mapping[str, tuple[str, Any]] = {
    "delete_unreachable": ("deleteUnreachable", False),
    "kube_client_settings": ("kubeClientSettings", {}),
    "suppress_deprecation_warnings": ("suppressDeprecationWarnings", False),
}


class ManagedProvider(kubernetes.Provider):
    """A Kubernetes provider that changes ConfigMaps and Secrets in place, and whose behaviour no environment bends."""

    def __init__(self, name: str, connection: Connection, opts: pulumi.ResourceOptions | None = None) -> None:
        self.connection = connection
        kubeconfig = connection.kubeconfig
        super().__init__(
            name,
            context=connection.context,
            # An empty text means the ambient one. With None the SDK would put $KUBECONFIG's value into the state, which
            # makes a change of every other machine that the program runs on, and breaks where it names several files.
            kubeconfig="" if kubeconfig is None else pulumi.Output.secret(kubeconfig),
            cluster_identifier=CLUSTER_IDENTIFIER,
            **_behaviour(),
            opts=opts,
        )


@dataclass(frozen=True)
class Access:
    """The ways of one instance: `objects` provides what it is made of, `files` its ConfigMaps; `connection` leads to
    the Pods. `provider_id`: of a provider of the program's own that tells the `connection`; unknown in a preview that
    would replace it. `cluster_identifier`: that of `objects`; None where it has none.
    """

    objects: pulumi.ProviderResource
    files: pulumi.ProviderResource
    connection: Connection
    provider_id: pulumi.Input[str] | None = None
    cluster_identifier: pulumi.Input[Any] = CLUSTER_IDENTIFIER


def access_of(component: pulumi.ComponentResource, name: str, connection: Connection | None) -> Access:
    """The ways of the instance `name`.

    A provider that the program gives its component is used as it is, and without a `connection` tells the way to the
    Pods too. Its ConfigMaps go through a twin of it, since by default a Kubernetes provider replaces a ConfigMap whose
    data changed: for a moment there would be none, under Pods that are just starting. Without a provider and a
    `connection`, the stack config's `kubernetes:context` and `kubernetes:kubeconfig` hold, as for all else that the
    program makes. Raises pulumi.RunError where objects would go elsewhere than where their Pods are looked for.
    """
    given = component.get_provider("kubernetes:core/v1:ConfigMap")
    below = pulumi.ResourceOptions(parent=component)
    if given is None:
        way = connection or _of_stack_config()
        ours = ManagedProvider(f"{name}-kubernetes", way, below)
        return Access(ours, ours, way)
    if isinstance(given, ManagedProvider):
        return Access(given, given, connection or given.connection)
    if not isinstance(given, kubernetes.Provider):
        # One that isn't of this program (a reference from another language) can't be read.
        return Access(given, given, connection or Connection(), cluster_identifier=None)
    inputs = ProviderInputs(given)
    twin, identifier = _twin(inputs, f"{name}-kubernetes", below), _identifier_of(inputs)
    if connection is not None:
        return Access(given, twin, connection, cluster_identifier=identifier)
    return Access(given, twin, _connection_of(inputs), given.id, identifier)


def below(
    component: pulumi.Resource,
    *depends_on: pulumi.Resource,
    provider: pulumi.ProviderResource | None = None,
    **more: Any,
) -> pulumi.ResourceOptions:
    """Options of what a component is made of.

    Objects (those with a `provider`) have fixed names. Where a person has one replaced (`pulumi up --replace`), it has
    to go before its successor comes: else Pulumi deletes what it has just written.
    """
    first = None if provider is None else True
    return pulumi.ResourceOptions(
        parent=component, depends_on=list(depends_on), provider=provider, delete_before_replace=first, **more
    )


def _behaviour() -> dict[str, Any]:
    """Arguments that would else come from the environment of whoever runs the program."""
    return {
        "enable_config_map_mutable": True,
        "enable_secret_mutable": True,
        "enable_server_side_apply": True,
        "delete_unreachable": False,
        "skip_update_unreachable": False,
    }


def _twin(inputs: ProviderInputs, name: str, opts: pulumi.ResourceOptions) -> kubernetes.Provider:
    texts = {field: inputs.from_attribute(field) for field in _TEXTS}
    encoded = {
        field: inputs.from_engine(its_name).apply(partial(_decoded, otherwise=otherwise))
        for field, (its_name, otherwise) in _ENCODED.items()
    }
    all_of_them: dict[str, Any] = {**_behaviour(), **texts, **encoded}
    return kubernetes.Provider(name, cluster_identifier=CLUSTER_IDENTIFIER, **all_of_them, opts=opts)


def _of_stack_config() -> Connection:
    config = pulumi.Config("kubernetes")
    for key in ("cluster", "renderYamlToDirectory"):
        _refuse(key, config.get(key))
    return Connection(context=config.get("context"), kubeconfig=config.get_secret("kubeconfig"))


def _connection_of(inputs: ProviderInputs) -> Connection:
    def stated(field: str) -> Any:
        return inputs.from_attribute(field).apply(_or_none)

    followed = inputs.from_attribute("cluster").apply(partial(_refuse, "cluster"))
    context = pulumi.Output.all(stated("context"), followed).apply(lambda both: both[0])
    return Connection(context=context, kubeconfig=stated("kubeconfig"))


def _identifier_of(inputs: ProviderInputs) -> pulumi.Output[str | None]:
    """Its `cluster_identifier`. Raises pulumi.RunError where it can't make an instance."""

    def identifier(told: Sequence[Any]) -> str | None:
        identifier, by_server, folder = told
        _refuse("renderYamlToDirectory", folder)
        _refuse("enableServerSideApply: false", None if _decoded(by_server, otherwise=True) else "false")
        return identifier or None

    names = ("clusterIdentifier", "enableServerSideApply", "renderYamlToDirectory")
    return pulumi.Output.all(*map(inputs.from_engine, names)).apply(identifier)


def _refuse(key: str, value: str | None) -> None:
    if value:
        raise pulumi.RunError(f"a Kubernetes provider with `{key}` can't make a Valkey instance: {_REFUSED[key]}")


def _decoded(value: Any, otherwise: Any) -> Any:
    plain = json.loads(value) if isinstance(value, str) else value
    return otherwise if plain is None else plain


def _or_none(value: str | None) -> str | None:
    return value or None
