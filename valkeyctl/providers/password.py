"""The dynamic resource that generates a password and stores it only in a Secret."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.preflight.immutable import owners
from valkeyctl.operations.props import CONNECTION_KEYS, WRITE_RETRY_S, changed, instance_ref_of, is_unknown
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.pulumi_compat import engine


class PasswordProvider(Provider):
    """The provider of Password. Pulumi pickles it by reference, so its import path must not change."""

    def on_check(self, olds: Props, news: Props) -> Props:
        """Reject an existing Secret of another owner, as early as the preview."""
        from valkeyctl.kube.secrets import check_secret_owner  # noqa: PLC0415

        if not is_unknown(news):
            secret = _read_secret(news)
            if secret is not None:
                check_secret_owner(secret, *owners(olds, news))
        return news

    def on_diff(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if an input changed or the Secret lacks the key. Only warns if the API request fails."""
        from valkeyctl.dataplane.errors import ValkeyctlError  # noqa: PLC0415
        from valkeyctl.kube.secrets import has_key  # noqa: PLC0415

        replaces = changed(olds, news, ("namespace", "secret_name"))
        differs = bool(changed(olds, news, ("key", "owner", "labels", *CONNECTION_KEYS)))
        if not replaces and not differs:
            try:
                differs = not has_key(_read_secret(news), str(news["key"]))
            except ValkeyctlError as error:
                engine().warn(str(error))
        return dynamic.DiffResult(changes=bool(replaces) or differs, replaces=replaces)

    def on_create(self, props: Props) -> dynamic.CreateResult:
        """Generate the password unless it exists; see `on_update`."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['secret_name']}", self.on_update({}, props))

    def on_read(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Report the resource as deleted only if the API server confirms it. Only warns if the request fails."""
        from valkeyctl.dataplane.errors import ValkeyctlError  # noqa: PLC0415

        try:
            secret = _read_secret(props)
        except ValkeyctlError as error:
            engine().warn(str(error))
            return dynamic.ReadResult(id_, props)
        return dynamic.ReadResult(id_ if secret is not None else None, props)

    def on_update(self, olds: Props, news: Props) -> Props:
        """Generate the password unless the Secret already has the key. Idempotent.

        Raises OwnershipError if the Secret has another owner, and SecretMissingError if running servers use a password
        that the Secret no longer contains.
        """
        from valkeyctl.kube.labels import INSTANCE_LABEL  # noqa: PLC0415
        from valkeyctl.kube.secrets import ensure_password  # noqa: PLC0415
        from valkeyctl.operations.session import kube_client  # noqa: PLC0415

        ref = instance_ref_of(news)
        ensure_password(
            kube_client(ref, retry_s=WRITE_RETRY_S),
            ref.namespace,
            str(news["secret_name"]),
            key=str(news["key"]),
            owners=owners(olds, news),
            instance=str((news.get("labels") or {}).get(INSTANCE_LABEL) or ""),
            labels={str(key): str(value) for key, value in (news.get("labels") or {}).items()},
        )
        return dict(news)

    def on_delete(self, props: Props) -> None:
        """Delete the Secret unless it has another owner. Idempotent."""
        from valkeyctl.kube.client import path_of  # noqa: PLC0415
        from valkeyctl.kube.ownership import owner_of  # noqa: PLC0415
        from valkeyctl.operations.session import kube_client  # noqa: PLC0415

        ref = instance_ref_of(props)
        secret = _read_secret(props)
        if secret is not None and owner_of(secret) == ref.owner:
            path = path_of("v1", "secrets", ref.namespace, str(props["secret_name"]))
            kube_client(ref).delete(path, uid=str(secret["metadata"]["uid"]))


def _read_secret(props: Props) -> dict[str, Any] | None:
    from valkeyctl.kube.client import path_of  # noqa: PLC0415
    from valkeyctl.operations.session import kube_client  # noqa: PLC0415

    ref = instance_ref_of(props)
    return kube_client(ref).find(path_of("v1", "secrets", ref.namespace, str(props["secret_name"])))


class Password(dynamic.Resource, module="valkey", name="Password"):
    """A generated password, stored under `key` in the Secret `secret_name`. An existing password is kept.

    The password never enters Pulumi's state. The outputs identify only the Secret and the key.
    """

    secret_name: pulumi.Output[str]
    key: pulumi.Output[str]

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        namespace: pulumi.Input[str],
        secret_name: pulumi.Input[str],
        owner: pulumi.Input[str],
        key: pulumi.Input[str] = "password",
        labels: Mapping[str, pulumi.Input[str]] | None = None,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        props: dict[str, Any] = {
            **connection.props(),
            "namespace": namespace,
            "secret_name": secret_name,
            "key": key,
            "owner": owner,
            "labels": dict(labels or {}),
        }
        super().__init__(PasswordProvider(), name, props, with_secret_outputs(opts))
