"""What all declarations share: the connection, typed inputs, and the reference to the provider."""

import operator
import pkgutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from typing import Any, cast

import pulumi
from pulumi import dynamic

from valkeyctl.kube.records.desired_state import COMPUTED
from valkeyctl.kube.records.serialization import encode, json_key
from valkeyctl.providers.pulumi_compat import OutputState, output_of, state_of

#: Properties of every dynamic resource that are secret in Pulumi's state. A kubeconfig contains keys and tokens.
SECRET_OUTPUTS = ["kubeconfig"]
#: With the value "true", pulumi-kubernetes drops the resources of an unreachable cluster from the state. Its error
#: messages recommend this variable, so the dynamic resources honor it too, but only in a destroy.
DELETE_UNREACHABLE = "PULUMI_K8S_DELETE_UNREACHABLE"
#: The inputs of a resource. Each key is a field of a dataclass in `operations.inputs`, and each value has passed
#: through `encode`. None selects the field's default. The keys are stored in Pulumi's state, so they are permanent.
ResourceArgs = Mapping[str, Any]


@dataclass(frozen=True)
class Connection:
    """Connection to the Kubernetes API server and the Pods.

    Attributes:
        context: Kubeconfig context. Set it so that switching contexts cannot redirect `pulumi up` to another cluster.
            None selects the current context.
        kubeconfig: Contents or path of a kubeconfig, always stored as a secret. None selects $KUBECONFIG, then
            ~/.kube/config, then the ServiceAccount of the Pod in which Pulumi runs.
        transport: "portForward" connects to Pods through the API server. "direct" connects to the Pod IPs, which works
            only from inside the cluster network.
    """

    context: pulumi.Input[str] | None = None
    kubeconfig: pulumi.Input[str] | None = None
    transport: str = "portForward"

    def props(self) -> dict[str, Any]:
        """Return the connection as inputs of a dynamic resource, with the kubeconfig marked as a secret."""
        secret = None if self.kubeconfig is None else pulumi.Output.secret(self.kubeconfig)
        return {"context": self.context, "kubeconfig": secret, "transport": self.transport}


def with_secret_outputs(opts: pulumi.ResourceOptions | None) -> pulumi.ResourceOptions:
    """Return `opts` with `SECRET_OUTPUTS` added to its secret outputs, and all other options unchanged."""
    own = pulumi.ResourceOptions(additional_secret_outputs=SECRET_OUTPUTS)
    return pulumi.ResourceOptions.merge(own, opts) if opts is not None else own


def detached[T](output: pulumi.Output[T]) -> pulumi.Output[T | None]:
    """Return an output of a resource without the dependency on it, and with None instead of an unknown value.

    The replacement of the resource would otherwise delete the objects that use the output (ADR 28).
    """

    async def value() -> OutputState:
        return OutputState((await state_of(output)).value)

    return output_of(value())


def args_of[**P](record: Callable[P, object]) -> Callable[P, ResourceArgs]:
    """Return a function that takes the same arguments as the dataclass `record`, and returns them as resource inputs.

    For example, `args_of(ClusterInputs)(shards=3)` returns `{"shards": 3}`, and a type checker verifies the name and
    the value. The dataclass itself cannot be used, because a value may be an Output (see `as_field`).

    Computed fields are omitted, and a name without a field raises KeyError.
    """
    by_name = {field.name: field for field in fields(cast("Any", record))}

    def encode_fields(*_: P.args, **values: P.kwargs) -> ResourceArgs:
        given = ((by_name[name], value) for name, value in values.items())
        return {json_key(field): encode(value) for field, value in given if field.metadata != COMPUTED}

    return encode_fields


def as_field[T](value: pulumi.Input[T]) -> T:
    """Cast an `Input[T]` to `T`, so that a type checker accepts it. Use it only for the arguments of `args_of`."""
    return cast("T", value)


@dataclass(frozen=True)
class _ClassReference:
    """A placeholder that unpickles as the class at `path`, which has the form `module:name`."""

    path: str

    def __reduce__(self) -> tuple[Any, ...]:
        return pkgutil.resolve_name, (self.path,)


class ProviderReference(dynamic.ResourceProvider):
    """A placeholder that unpickles as a provider.

    With it, the program names a provider without importing it. Only the provider process imports the class (ADR 5).
    The pickle names only the standard library and the provider's class, so earlier releases can load it too.
    """

    # The pickle holds only a class name, so making it secret would only add noise to every diff.
    serialize_as_secret_always: bool = False

    def __init__(self, path: str) -> None:
        """Refer to `module:class` within `valkeyctl.providers`."""
        self._class = _ClassReference(f"valkeyctl.providers.{path}")

    def __reduce__(self) -> tuple[Any, ...]:
        return operator.call, (self._class,)
