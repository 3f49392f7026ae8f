"""The declarations of the resources that write Kubernetes objects: the namespace, the passwords and the code."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.auth.acl import EXPORTER, INSTANCE_USERS, SENTINEL_SET_USERS
from valkeyctl.dataplane.auth.system_secret import HASH_SEED_KEY
from valkeyctl.kube.labels import BYTECODE_ANNOTATION, PASSWORD_KEY, system_secret_name
from valkeyctl.providers.resources.base import Connection, ProviderReference, detached, with_secret_outputs


class Namespace(dynamic.Resource, module="valkey", name="Namespace"):
    """The Kubernetes namespace of one or more instances. `valkey_components.Namespace` adds the defaults.

    `NamespaceProvider` in `valkeyctl/providers/namespace.py` implements it.
    """

    namespace: pulumi.Output[str]

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        namespace: pulumi.Input[str],
        owner: pulumi.Input[str],
        instances: Sequence[str] | None = None,
        sentinel_owners: Mapping[str, str] | None = None,
        metadata: Mapping[str, pulumi.Input[Mapping[str, str]]] | None = None,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """Declare the namespace. `valkey_components.Namespace` documents the arguments."""
        props: dict[str, Any] = {**connection.props(), "namespace": namespace, "owner": owner}
        if instances is not None:
            props["instances"] = list(instances)
        if sentinel_owners:
            props["sentinel_owners"] = dict(sentinel_owners)
        if metadata:
            props["added_metadata"] = dict(metadata)
        super().__init__(ProviderReference("namespace:NamespaceProvider"), name, props, with_secret_outputs(opts))


@dataclass(frozen=True)
class SecretLocation:
    """The Kubernetes cluster and namespace of a generated Secret, and the metadata that ties it to its instance."""

    connection: Connection
    namespace: pulumi.Input[str]
    owner: str
    labels: Mapping[str, str]

    def props(self) -> dict[str, Any]:
        """Return the fields as inputs of a dynamic resource."""
        return {**self.connection.props(), "namespace": self.namespace, "owner": self.owner, "labels": self.labels}


class Password(dynamic.Resource, module="valkey", name="Password"):
    """A generated password, stored under the key `password` in the Secret `secret`. An existing one is kept.

    The password never enters Pulumi's state.

    `PasswordProvider` in `valkeyctl/providers/password.py` implements it.
    """

    def __init__(self, name: str, secret: str, location: SecretLocation, opts: pulumi.ResourceOptions) -> None:
        props = {**location.props(), "secret_name": secret, "keys": [PASSWORD_KEY]}
        super().__init__(ProviderReference("password:PasswordProvider"), name, props, with_secret_outputs(opts))


class SystemPasswords(dynamic.Resource, module="valkey", name="SystemPasswords"):
    """The generated passwords of the system users of an instance or a Sentinel set, in the Secret `<target>-system`.

    The passwords never enter Pulumi's state.

    `SystemPasswordsProvider` in `valkeyctl/providers/password.py` implements it.
    """

    def __init__(
        self,
        name: str,
        location: SecretLocation,
        *,
        target: str,
        sentinels: bool,
        client_secret: str | None,
        rotate: pulumi.Input[str | None],
        opts: pulumi.ResourceOptions,
    ) -> None:
        """Declare the Secret.

        Args:
            target: Name of the instance, or of the Sentinel set's StatefulSet.
            sentinels: Whether `target` is a Sentinel set.
            client_secret: Name of the `Password` Secret to rotate as well. This resource must depend on it.
            rotate: A token. Each new value causes one rotation.
        """
        props: dict[str, Any] = {
            **location.props(),
            "secret_name": system_secret_name(target),
            "keys": [*SENTINEL_SET_USERS, EXPORTER] if sentinels else [*INSTANCE_USERS, HASH_SEED_KEY],
            "target": target,
            "sentinels": sentinels,
            "client_secret": client_secret,
            "rotate": rotate,
        }
        super().__init__(ProviderReference("password:SystemPasswordsProvider"), name, props, with_secret_outputs(opts))


@dataclass(frozen=True, kw_only=True)
class PodCodeArgs:
    """The current version of the code.

    Attributes:
        family: The name that all versions share.
        config_map: The name of this version's ConfigMap.
        texts: The scripts and other text files, by name.
        bundle: The name of the Python bundle, which the provider builds, or None.
        digest: The result of `digest_of` for all files.
    """

    owner: pulumi.Input[str]
    namespace: pulumi.Input[str]
    labels: Mapping[str, str]
    family: str
    config_map: pulumi.Input[str]
    texts: pulumi.Input[Mapping[str, str]]
    bundle: pulumi.Input[str | None]
    digest: pulumi.Input[str]


class PodCode(dynamic.Resource, module="valkey", name="PodCode"):
    """The code of the servers, the Sentinels or the Jobs: one ConfigMap for each version that is in use.

    With a pulumi-kubernetes ConfigMap, Pulumi would delete the previous version while a Job or ReplicaSet still needs
    it. It would also store several hundred kilobytes in the state twice, and compare them character by character.

    `PodCodeProvider` in `valkeyctl/providers/code.py` implements it.

    Attributes:
        bytecode: The digest of the agent's bytecode, which `check` selects. See `with_bytecode`.
    """

    bytecode: pulumi.Output[str | None]

    def __init__(self, name: str, connection: Connection, args: PodCodeArgs, opts: pulumi.ResourceOptions) -> None:
        super().__init__(
            ProviderReference("code:PodCodeProvider"),
            name,
            connection.props() | vars(args) | {"bytecode": None},
            with_secret_outputs(opts),
        )

    def with_bytecode[T](self, template: pulumi.Output[T], path: Sequence[str] = ()) -> pulumi.Output[T]:
        """Return a Pod template with the digest of the bytecode. `path` has the keys that lead to a nested one."""

        def annotate(digest: str | None) -> pulumi.Output[T]:
            keys = (*path, "metadata", "annotations", BYTECODE_ANNOTATION)
            return template.apply(lambda known: _with_value(known, keys, digest)) if digest else template

        return detached(self.bytecode).apply(annotate)


def _with_value(tree: Any, keys: Sequence[str], value: str) -> Any:
    """Return a copy of nested mappings with `value` at the end of `keys`."""
    return {**tree, keys[0]: _with_value(tree[keys[0]], keys[1:], value) if keys[1:] else value}
