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

#: A constant, so that a kubeconfig change (a renewed certificate, another file, a newly pinned context) never makes
#: Pulumi replace resources. A stack cannot move to another Kubernetes cluster; that requires a new stack.
CLUSTER_IDENTIFIER = "valkey"

#: Kubernetes provider settings that the components do not support, each with the reason.
_UNSUPPORTED_SETTINGS = {
    "cluster": "Pods are accessed through a kubeconfig context; set `context` to one for that cluster instead",
    "renderYamlToDirectory": "the components need running Pods to configure Valkey; remove the setting",
    "enableServerSideApply: false": "server-side apply is required to adopt retained PVCs and the objects of an "
    "interrupted `pulumi up`; remove the setting",
}
_STRING_INPUTS = ("cluster", "context", "kubeconfig", "namespace")
#: Provider inputs that the engine stores as JSON: Python name → (name in the engine, default).
_ENCODED: Mapping[str, tuple[str, Any]] = {
    "delete_unreachable": ("deleteUnreachable", False),
    "kube_client_settings": ("kubeClientSettings", {}),
    "suppress_deprecation_warnings": ("suppressDeprecationWarnings", False),
}


class ManagedProvider(kubernetes.Provider):
    """A Kubernetes provider with the settings that the components need, regardless of environment variables.

    It uses server-side apply, updates ConfigMaps and Secrets in place, and has a constant cluster identifier, so that a
    kubeconfig change replaces nothing. A component creates one unless the program passes a provider. Pass a shared one
    to several components to run a single provider process.

    Attributes:
        connection: The kubeconfig and context of the provider. Components use it unless their arguments have one.
    """

    def __init__(self, name: str, connection: Connection, opts: pulumi.ResourceOptions | None = None) -> None:
        self.connection = connection
        kubeconfig = connection.kubeconfig
        super().__init__(
            name,
            context=connection.context,
            # An empty string selects the default kubeconfig. With None, the SDK would store the value of $KUBECONFIG in
            # the state, which causes a diff on every other machine and fails if it lists several files.
            kubeconfig="" if kubeconfig is None else pulumi.Output.secret(kubeconfig),
            cluster_identifier=CLUSTER_IDENTIFIER,
            **_fixed_settings(),
            opts=opts,
        )


@dataclass(frozen=True)
class KubernetesAccess:
    """The providers and the connection through which one instance accesses Kubernetes.

    Attributes:
        objects: Provider for the Kubernetes objects other than ConfigMaps.
        config_maps: Provider for ConfigMaps, which it updates in place.
        connection: Connection that the dynamic resources use to reach the API server and the Pods.
        provider_id: ID of the program's provider, if `connection` is derived from it. Unknown in a preview that would
            replace that provider.
        cluster_identifier: Cluster identifier of `objects`, or None if it has none.
    """

    objects: pulumi.ProviderResource
    config_maps: pulumi.ProviderResource
    connection: Connection
    provider_id: pulumi.Input[str] | None = None
    cluster_identifier: pulumi.Input[Any] = CLUSTER_IDENTIFIER


def access_of(component: pulumi.ComponentResource, name: str, connection: Connection | None) -> KubernetesAccess:
    """Select the providers and the connection for instance `name`.

    If the program passes a provider to the component, that provider is used, and `connection` defaults to its
    kubeconfig and context. ConfigMaps use a copy of it that updates them in place: by default the provider replaces a
    ConfigMap whose data changed, and a Pod that starts at that moment would find none.

    Otherwise a `ManagedProvider` is created, and `connection` defaults to `kubernetes:context` and
    `kubernetes:kubeconfig` from the stack config, like the program's other resources.

    Raises pulumi.RunError if the provider has an unsupported setting, such as one that would create the objects in
    another cluster than the connection reaches.
    """
    given = component.get_provider("kubernetes:core/v1:ConfigMap")
    child_opts = pulumi.ResourceOptions(parent=component)
    if given is None:
        effective_connection = connection or _connection_from_stack_config()
        managed = ManagedProvider(f"{name}-kubernetes", effective_connection, child_opts)
        return KubernetesAccess(managed, managed, effective_connection)
    if isinstance(given, ManagedProvider):
        return KubernetesAccess(given, given, connection or given.connection)
    if not isinstance(given, kubernetes.Provider):
        # The inputs of a provider reference from a program in another language cannot be read.
        return KubernetesAccess(given, given, connection or Connection(), cluster_identifier=None)
    inputs = ProviderInputs(given)
    config_map_provider, identifier = (
        _config_map_provider(inputs, f"{name}-kubernetes", child_opts),
        _identifier_of(inputs),
    )
    if connection is not None:
        return KubernetesAccess(given, config_map_provider, connection, cluster_identifier=identifier)
    return KubernetesAccess(given, config_map_provider, _connection_of(inputs), given.id, identifier)


def child_options(
    component: pulumi.Resource,
    *depends_on: pulumi.Resource,
    provider: pulumi.ProviderResource | None = None,
    **options: Any,
) -> pulumi.ResourceOptions:
    """Return the resource options for a child of `component`.

    Kubernetes objects, which are the children with a `provider`, have fixed names. On `pulumi up --replace` the old
    object must therefore be deleted first; otherwise Pulumi would delete the object that it has just written.
    """
    delete_first = None if provider is None else True
    return pulumi.ResourceOptions(
        parent=component, depends_on=list(depends_on), provider=provider, delete_before_replace=delete_first, **options
    )


def _fixed_settings() -> dict[str, Any]:
    """Return the provider settings that must not depend on the environment in which Pulumi runs."""
    return {
        "enable_config_map_mutable": True,
        "enable_secret_mutable": True,
        "enable_server_side_apply": True,
        "delete_unreachable": False,
        "skip_update_unreachable": False,
    }


def _config_map_provider(inputs: ProviderInputs, name: str, opts: pulumi.ResourceOptions) -> kubernetes.Provider:
    """Create a provider for the same cluster as the one with `inputs`, which updates ConfigMaps in place."""
    strings = {field: inputs.from_attribute(field) for field in _STRING_INPUTS}
    encoded = {
        field: inputs.from_engine(engine_name).apply(partial(_decoded, default=default))
        for field, (engine_name, default) in _ENCODED.items()
    }
    arguments: dict[str, Any] = {**_fixed_settings(), **strings, **encoded}
    return kubernetes.Provider(name, cluster_identifier=CLUSTER_IDENTIFIER, **arguments, opts=opts)


def _connection_from_stack_config() -> Connection:
    config = pulumi.Config("kubernetes")
    for key in ("cluster", "renderYamlToDirectory"):
        _reject_if_set(key, config.get(key))
    return Connection(context=config.get("context"), kubeconfig=config.get_secret("kubeconfig"))


def _connection_of(inputs: ProviderInputs) -> Connection:
    def read_input(field: str) -> Any:
        return inputs.from_attribute(field).apply(_or_none)

    cluster_checked = inputs.from_attribute("cluster").apply(partial(_reject_if_set, "cluster"))
    context = pulumi.Output.all(read_input("context"), cluster_checked).apply(lambda both: both[0])
    return Connection(context=context, kubeconfig=read_input("kubeconfig"))


def _identifier_of(inputs: ProviderInputs) -> pulumi.Output[str | None]:
    """Return the provider's `cluster_identifier`. The output fails with pulumi.RunError on an unsupported setting."""

    def identifier(values: Sequence[Any]) -> str | None:
        identifier, server_side_apply, render_directory = values
        _reject_if_set("renderYamlToDirectory", render_directory)
        _reject_if_set("enableServerSideApply: false", None if _decoded(server_side_apply, default=True) else "false")
        return identifier or None

    names = ("clusterIdentifier", "enableServerSideApply", "renderYamlToDirectory")
    return pulumi.Output.all(*map(inputs.from_engine, names)).apply(identifier)


def _reject_if_set(key: str, value: str | None) -> None:
    if value:
        raise pulumi.RunError(
            f"a Kubernetes provider with `{key}` cannot deploy a Valkey instance: {_UNSUPPORTED_SETTINGS[key]}"
        )


def _decoded(value: Any, default: Any) -> Any:
    plain = json.loads(value) if isinstance(value, str) else value
    return default if plain is None else plain


def _or_none(value: str | None) -> str | None:
    return value or None
