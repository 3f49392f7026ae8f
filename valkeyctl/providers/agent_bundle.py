"""The AgentCode resource: the ConfigMap with a bundle. Pulumi's state holds only hashes of the bundle."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import TYPE_CHECKING, Any

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.preflight.immutable import owners
from valkeyctl.operations.props import CONNECTION_KEYS, WRITE_RETRY_S, changed, instance_ref_of
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, agent_bundle
from valkeyctl.providers.pulumi_compat import engine

if TYPE_CHECKING:
    from valkeyctl.kube.api.objects import Object


# The Kubernetes client is imported inside functions, because the program imports this module and never needs it.
# ruff: noqa: PLC0415


class AgentCodeProvider(Provider):
    """The provider of AgentCode. Pulumi pickles it by reference, so its import path must not change.

    The outputs are the inputs and two more: `sha256`, the hash of the file as it was last written, and `drifted`,
    whether the last refresh found other bytes in the ConfigMap.
    """

    def on_diff(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if an input changed or the ConfigMap has drifted. Only warns if the API request fails."""
        replaces = changed(olds, news, ("namespace", "config_map"))
        if replaces or changed(olds, news, ("digest", "owner", "labels", *CONNECTION_KEYS)):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        try:
            drifted = _has_drifted(_read_config_map(news), olds)
        except ValkeyctlError as error:
            engine().warn(str(error))
            drifted = bool(olds.get("drifted"))
        return dynamic.DiffResult(changes=drifted, replaces=[])

    def on_create(self, props: Props) -> dynamic.CreateResult:
        """Write the ConfigMap, adopting an existing one that has the same owner."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['config_map']}", self.on_update({}, props))

    def on_read(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Record whether the ConfigMap has drifted or was deleted. Keeps the state if the API request fails."""
        try:
            config_map = _read_config_map(props)
        except ValkeyctlError as error:
            engine().warn(str(error))
            return dynamic.ReadResult(id_, props)
        if config_map is None:
            return dynamic.ReadResult(None, props)
        return dynamic.ReadResult(id_, {**props, "drifted": _has_drifted(config_map, props)})

    def on_update(self, olds: Props, news: Props) -> Props:
        """Build the bundle and write it. Idempotent. Raises ValkeyctlError if its digest is not the requested one."""
        from valkeyctl.kube.ownership import write_bundle
        from valkeyctl.operations.session import kube_client

        ref, bundle = instance_ref_of(news), agent_bundle(_file_of(news))
        if bundle.digest != news["digest"]:
            raise ValkeyctlError(
                "cannot write the agent bundle",
                cause=f"its sources changed while Pulumi was running (expected digest {news['digest']}, found "
                f"{bundle.digest})",
                remedy="Run `pulumi up` again.",
            )
        write_bundle(
            kube_client(ref, retry_s=WRITE_RETRY_S),
            ref.namespace,
            str(news["config_map"]),
            files={_file_of(news): bundle.base64},
            owners=owners(olds, news),
            labels={str(key): str(value) for key, value in (news.get("labels") or {}).items()},
        )
        return {**news, "sha256": sha256(bundle.content).hexdigest(), "drifted": False}

    def on_delete(self, props: Props) -> None:
        """Delete the ConfigMap unless it has another owner. Idempotent."""
        from valkeyctl.kube.api.objects import owner_of, path_of
        from valkeyctl.operations.session import kube_client

        ref = instance_ref_of(props)
        config_map = _read_config_map(props)
        if config_map is not None and owner_of(config_map) == ref.owner:
            path = path_of("v1", "configmaps", ref.namespace, str(props["config_map"]))
            kube_client(ref).delete(path, uid=str(config_map["metadata"]["uid"]))


def _file_of(props: Props) -> str:
    return str(props.get("file") or BUNDLE_FILE)


def _read_config_map(props: Props) -> Object | None:
    from valkeyctl.kube.ownership import read_bundle
    from valkeyctl.operations.session import kube_client

    ref = instance_ref_of(props)
    return read_bundle(kube_client(ref), ref.namespace, str(props["config_map"]))


def _has_drifted(config_map: Object | None, outputs: Props) -> bool:
    """Return whether the bundle in the ConfigMap is missing or differs in any byte from the one last written."""
    from valkeyctl.kube.ownership import binary_file

    return sha256(binary_file(config_map, _file_of(outputs))).hexdigest() != outputs.get("sha256")


class AgentCode(dynamic.Resource, module="valkey", name="AgentCode"):
    """The ConfigMap with the agent's bundle, or with that of the Jobs.

    A pulumi-kubernetes ConfigMap would put several hundred kilobytes into the state twice per instance, and
    `pulumi preview --diff` would compare two such strings character by character, with no time limit.
    """

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        namespace: pulumi.Input[str],
        digest: str,
        owner: pulumi.Input[str],
        file: str = BUNDLE_FILE,
        labels: Mapping[str, pulumi.Input[str]] | None = None,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """Declare the ConfigMap `name`. The provider builds the bundle `file`, and checks it against `digest`."""
        props: dict[str, Any] = {
            **connection.props(),
            "namespace": namespace,
            "config_map": name,
            "file": file,
            "digest": digest,
            "owner": owner,
            "labels": dict(labels or {}),
        }
        super().__init__(AgentCodeProvider(), name, props, with_secret_outputs(opts))
