"""The AgentCode resource: the ConfigMap with the agent bundle. Pulumi's state holds only hashes of the bundle."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import TYPE_CHECKING, Any

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.lifecycle.bundle import BUNDLE_FILE, agent_bundle
from valkeyctl.lifecycle.changes import owners
from valkeyctl.lifecycle.connection import Connection, options
from valkeyctl.lifecycle.props import CONNECTION_KEYS, changed, place_of
from valkeyctl.lifecycle.provider import WRITE_PATIENCE_S, Props, Provider
from valkeyctl.lifecycle.pulumi_compat import engine

if TYPE_CHECKING:
    from valkeyctl.kube.access import Object

# The Kubernetes client is imported inside functions, because the program imports this module and never needs it.
# ruff: noqa: PLC0415


class AgentCodeProvider(Provider):
    """The provider of AgentCode. Pulumi pickles it by reference, so its import path must not change.

    The outputs are the inputs and two more: `sha256`, the hash of the file as it was last written, and `drifted`,
    whether the last refresh found other bytes in the ConfigMap.
    """

    def diff_it(self, olds: Props, news: Props) -> dynamic.DiffResult:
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

    def create_it(self, props: Props) -> dynamic.CreateResult:
        """Write the ConfigMap, adopting an existing one that has the same owner."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['config_map']}", self.update_it({}, props))

    def read_it(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Record whether the ConfigMap has drifted or was deleted. Keeps the state if the API request fails."""
        try:
            config_map = _read_config_map(props)
        except ValkeyctlError as error:
            engine().warn(str(error))
            return dynamic.ReadResult(id_, props)
        if config_map is None:
            return dynamic.ReadResult(None, props)
        return dynamic.ReadResult(id_, {**props, "drifted": _has_drifted(config_map, props)})

    def update_it(self, olds: Props, news: Props) -> Props:
        """Build the bundle and write it. Idempotent. Raises ValkeyctlError if its digest is not the requested one."""
        from valkeyctl.kube.code import write_code
        from valkeyctl.lifecycle.session import api_of

        place, bundle = place_of(news), agent_bundle()
        if bundle.digest != news["digest"]:
            raise ValkeyctlError(
                "cannot write the agent bundle: its sources changed while Pulumi was running "
                f"(expected digest {news['digest']}, found {bundle.digest})",
                remedy="Run `pulumi up` again.",
            )
        write_code(
            api_of(place, patience_s=WRITE_PATIENCE_S),
            place.namespace,
            str(news["config_map"]),
            files={BUNDLE_FILE: bundle.base64},
            owners=owners(olds, news),
            labels={str(key): str(value) for key, value in (news.get("labels") or {}).items()},
        )
        return {**news, "sha256": sha256(bundle.content).hexdigest(), "drifted": False}

    def delete_it(self, props: Props) -> None:
        """Delete the ConfigMap unless it has another owner. Idempotent."""
        from valkeyctl.kube.access import path_of
        from valkeyctl.kube.ownership import owner_of
        from valkeyctl.lifecycle.session import api_of

        place = place_of(props)
        config_map = _read_config_map(props)
        if config_map is not None and owner_of(config_map) == place.owner:
            path = path_of("v1", "configmaps", place.namespace, str(props["config_map"]))
            api_of(place).delete(path, uid=str(config_map["metadata"]["uid"]))


def _read_config_map(props: Props) -> Object | None:
    from valkeyctl.kube.code import read_code
    from valkeyctl.lifecycle.session import api_of

    place = place_of(props)
    return read_code(api_of(place), place.namespace, str(props["config_map"]))


def _has_drifted(config_map: Object | None, outputs: Props) -> bool:
    """Return whether the bundle in the ConfigMap is missing or differs in any byte from the one last written."""
    from valkeyctl.kube.code import binary_file

    return sha256(binary_file(config_map, BUNDLE_FILE)).hexdigest() != outputs.get("sha256")


class AgentCode(dynamic.Resource, module="valkey", name="AgentCode"):
    """The ConfigMap with the agent bundle.

    A pulumi-kubernetes ConfigMap would put several hundred kilobytes into the state twice per instance, and
    `pulumi preview --diff` would compare two such strings character by character, with no time limit.
    """

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        namespace: pulumi.Input[str],
        config_map: pulumi.Input[str],
        digest: str,
        owner: pulumi.Input[str],
        labels: Mapping[str, pulumi.Input[str]] | None = None,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """`digest` is `agent_bundle().digest`; the provider process builds the bundle again and checks it."""
        props: dict[str, Any] = {
            **connection.props(),
            "namespace": namespace,
            "config_map": config_map,
            "digest": digest,
            "owner": owner,
            "labels": dict(labels or {}),
        }
        super().__init__(AgentCodeProvider(), name, props, options(opts))
