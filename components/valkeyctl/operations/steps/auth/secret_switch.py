"""The switch of `auth.passwordSecret` to another Secret or key, as when Pulumi replaces a Secret (ADR 0020).

The Pods mount that Secret, so a rollout follows, in which old and new Pods have different passwords. For its duration,
the system Secret has both, and every server accepts both. The previous Secret is never read, so it may be gone already.
"""

from __future__ import annotations

from valkeyctl.dataplane.auth.acl import DEFAULT, OPERATOR
from valkeyctl.dataplane.auth.system_secret import GRACE_S, SystemSecret, decode_data, next_key, previous_key
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.credential_writer import Data, encode_data
from valkeyctl.kube.labels import PASSWORD_KEY, connection_secret_name, secret_name, system_secret_name
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.secrets import mounts_password_secret, password_in_use, password_restore_commands, read_credentials
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs


def check(change: Change) -> None:
    """Preview a switch of the running servers, and raise SecretMissingError if the new Secret has no password.

    In `check`, that is only a warning. Raises ChangeRefusedError if the password would be generated. Read-only.
    """
    new = change.new
    current = password_in_use(change.running)
    if new.client_secret is None or current is None or current == new.client_secret:
        return
    name = str(new.client_secret["secretName"])
    try:
        read_credentials(new.api, new.namespace, new.client_secret)
    except SecretMissingError as error:
        if name == secret_name(new.instance):
            pods = [pod for pod in change.running if mounts_password_secret(pod, current["secretName"])]
            raise ChangeRefusedError(
                f"cannot switch from Secret '{current['secretName']}', whose password the running servers use",
                where="auth.passwordSecret",
                cause=error.problem,
                remedy="Revert `auth`, or copy the current password first:\n"
                + password_restore_commands(new.namespace, pods, name, PASSWORD_KEY, owner=new.owner),
            ) from error
        change.report_missing(error)
    if change.is_planning:
        change.engine.log_planned(
            f"switch to the password in Secret {name}: if it differs, the current one expires {GRACE_S:.0f} s after "
            "the update"
        )


def begin(desired: AssignmentInputs, previous: DesiredState | None, api: Api) -> None:
    """Make all servers accept both passwords, if `previous` names another Secret. Idempotent. Raises KubeError.

    Call it before `desired` is published. Until then, the connection Secret has the password that applications use.
    """
    before = _source_of(previous) if previous and not previous.paused else None
    after = _source_of(desired)
    if before is None or after is None or before == after:
        return
    name, key = after
    new = _read(desired, name, api).get(key)
    system = SystemSecret(_read(desired, system_secret_name(desired.instance), api))
    if not new:
        return  # No Pod can start with it, which the rollout reports.
    # After a failed switch, applications that are updated after the instance still have the password from before it.
    old = system.overlap(DEFAULT, system.staged(DEFAULT))
    if old in (b"", new):
        old = _read(desired, connection_secret_name(desired.instance), api).get(PASSWORD_KEY)
    if old and old != new:
        data = encode_data({next_key(DEFAULT): new, previous_key(DEFAULT): old})
        api.merge(_path(desired, system_secret_name(desired.instance)), {"data": data})


def finish(desired: AssignmentInputs, api: Api, engine: Engine) -> None:
    """Let the previous password expire, once no Pod is outdated. Idempotent. Raises KubeError."""
    name = system_secret_name(desired.instance)
    system = SystemSecret(_read(desired, name, api))
    is_generated_rotation = bool(system.staged(OPERATOR))
    if system.staged(DEFAULT) and not is_generated_rotation:
        api.merge(_path(desired, name), {"data": {next_key(DEFAULT): None, previous_key(DEFAULT): None}})
        engine.info(f"rotated the password of {DEFAULT}; the previous one stays valid for {GRACE_S:.0f} s")


def _source_of(state: DesiredState) -> tuple[str, str] | None:
    """Return the Secret and the key with the password of `default`, or None if that user needs none."""
    for spec in state.connection_secrets:
        if spec.user == DEFAULT and spec.password_secret and spec.password_keys:
            return spec.password_secret, spec.password_keys[0]
    return None


def _read(desired: AssignmentInputs, secret: str, api: Api) -> Data:
    return decode_data(api.find(_path(desired, secret)))


def _path(desired: AssignmentInputs, secret: str) -> str:
    return path_of("v1", "secrets", desired.namespace, secret)
