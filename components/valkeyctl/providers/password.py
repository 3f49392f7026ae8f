"""The dynamic resources that generate and rotate passwords, and store them only in Secrets."""

from typing import Any

from pulumi import dynamic

from valkeyctl.dataplane.auth.acl import DEFAULT, INSTANCE_USERS, SENTINEL_SET_USERS
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.objects import owner_of, path_of
from valkeyctl.kube.labels import INSTANCE_LABEL, ROTATED_ANNOTATION
from valkeyctl.kube.secrets import check_secret_owner, ensure_passwords, has_key
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, WRITE_RETRY_S, instance_ref_of, is_unknown, owners
from valkeyctl.operations.inputs.session import client_of
from valkeyctl.operations.steps.auth.rotation import PasswordRotation, is_rotation_due
from valkeyctl.providers.base import Props, Provider, read_object
from valkeyctl.providers.run import Request


class PasswordProvider(Provider):
    """The provider of Password. Pulumi pickles it by reference, so its import path must not change."""

    id_keys = replace_keys = ("namespace", "secret_name")
    update_keys = ("keys", "owner", "labels", "client_secret", "rotate", *CONNECTION_KEYS)

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Reject an existing Secret of another owner, as early as the preview."""
        if not is_unknown(news) and (secret := _read_secret(news)) is not None:
            check_secret_owner(secret, *owners(olds, news))
        return news

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        """Report a change if an input changed or the Secret is not up to date. Only warns if the API request fails."""
        result = super().on_diff(olds, news, request)
        if not result.replaces and not is_unknown(news):
            try:
                result.changes = self.is_outdated(_read_secret(news), news, request.engine) or result.changes
            except ValkeyctlError as error:
                request.engine.warn(str(error))
        return result

    def is_outdated(self, secret: dict[str, Any] | None, props: Props, engine: Engine) -> bool:
        """Return whether the Secret lacks a password."""
        return not all(has_key(secret, key) for key in props["keys"])

    def on_read(self, id_: str, props: Props, request: Request) -> dynamic.ReadResult:
        """Report the resource as deleted only if the API server confirms it. Only warns if the request fails."""
        return read_object(id_, props, _path_of(props), request.engine)

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Generate the password unless the Secret already has the key. Idempotent.

        Raises OwnershipError if the Secret has another owner, and SecretMissingError if running servers use a password
        that the Secret no longer contains.
        """
        _generate_missing(olds, news)
        return news

    def on_delete(self, props: Props, request: Request) -> None:
        """Delete the Secret unless it has another owner. Idempotent."""
        secret = _read_secret(props)
        if secret is not None and owner_of(secret) == props["owner"]:
            client_of(props).delete(_path_of(props), uid=str(secret["metadata"]["uid"]))


def _path_of(props: Props) -> str:
    return path_of("v1", "secrets", props["namespace"], props["secret_name"])


def _read_secret(props: Props) -> dict[str, Any] | None:
    return client_of(props).find(_path_of(props))


def _generate_missing(olds: Props, news: Props) -> bool:
    """Generate the passwords that the Secret lacks, and return whether there were any."""
    ref = instance_ref_of(news)
    labels = {str(key): str(value) for key, value in (news.get("labels") or {}).items()}
    return ensure_passwords(
        client_of(news, retry_s=WRITE_RETRY_S),
        ref.namespace,
        str(news["secret_name"]),
        keys=news["keys"],
        owners=owners(olds, news),
        instance=labels.get(INSTANCE_LABEL, ""),
        labels=labels,
        # New passwords need no rotation.
        initial_annotations={ROTATED_ANNOTATION: news["rotate"]} if news.get("rotate") else None,
    )


class SystemPasswordsProvider(PasswordProvider):
    """The provider of SystemPasswords. Pulumi pickles it by reference, so its import path must not change."""

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Also warn if `rotate` returns to a token that has been used."""
        token = news.get("rotate")
        if olds and token and token != olds.get("rotate") and not is_unknown(news):
            secret = _read_secret(news)
            if secret is not None and not is_rotation_due(secret, token):
                request.engine.warn(
                    f"`rotate: {token}` has been used, so the passwords stay. A new value rotates them."
                )
        return super().on_check(olds, news, request)

    def is_outdated(self, secret: dict[str, Any] | None, props: Props, engine: Engine) -> bool:
        """Return whether the Secret lacks a password or a rotation is due, and log the planned change."""
        if is_incomplete := super().is_outdated(secret, props, engine):
            engine.log_planned(f"generate the missing values of Secret {props['secret_name']}")
        if due := is_rotation_due(secret, props.get("rotate")):
            system_users = SENTINEL_SET_USERS if props.get("sentinels") else INSTANCE_USERS
            users = [*([DEFAULT] if props.get("client_secret") else []), *system_users]
            # The Sentinels' `default` is not the user that applications authenticate as.
            where = "Sentinels" if props.get("sentinels") else "servers"
            engine.log_planned(f"rotate the {where}' passwords of {', '.join(users)}")
        return is_incomplete or due

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Generate missing passwords, and rotate all of them if the token is new. Idempotent and resumable.

        Raises OwnershipError if the Secret has another owner, and otherwise as `PasswordRotation.rotate`.
        """
        rotation = _rotation_of(news, request.engine)
        if _generate_missing(olds, news):
            rotation.adopt_regenerated()
        rotation.rotate(news.get("rotate"))
        return news


def _rotation_of(props: Props, engine: Engine) -> PasswordRotation:
    ref = instance_ref_of(props)
    return PasswordRotation(
        client_of(props, retry_s=WRITE_RETRY_S),
        ref.transport,
        ref.namespace,
        target=str(props["target"]),
        sentinels=bool(props.get("sentinels")),
        client_secret=props.get("client_secret") or None,
        engine=engine,
    )
