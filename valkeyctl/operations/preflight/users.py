"""The check that the password Secrets of the spec's users exist."""

from __future__ import annotations

from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.secrets import read_user_secret
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.props import Props, instance_ref_of, users_of
from valkeyctl.operations.session import kube_client


def check_user_secrets(props: Props, engine: Engine, *, planning: bool = False) -> None:
    """Raise SecretMissingError if a user's Secret is missing, or has none of the user's keys. Read-only.

    With `planning`, warn instead, because the run may still create the Secret. Also raises API errors.
    """
    ref = instance_ref_of(props)
    for user in users_of(props):
        if user.secret is None:
            continue
        try:
            read_user_secret(kube_client(ref), ref.namespace, user)
        except SecretMissingError as error:
            if not planning:
                raise
            engine.warn(f"{error.problem}; the password must exist before `pulumi up`")
