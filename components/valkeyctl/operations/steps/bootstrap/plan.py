"""The decision whether the spec starts, resumes or cancels a bootstrap, for the preview and the update alike. Pure.

A request runs once. Without `inPlace`, that means once per instance, and with it once per token. The status records
the requests, and Pulumi's state and retained PVCs have copies that replace a lost record (ADR 29).

Pods can write the status. Whether data may be discarded follows from the spec, Pulumi's state and the lockout.
"""

from dataclasses import replace

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.lockout import LockoutState
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.inputs.consent import Consent, Loss
from valkeyctl.operations.inputs.props import AssignmentInputs


def plan_bootstrap(
    desired: AssignmentInputs, status: InstanceStatus | None, lockout: LockoutState
) -> BootstrapRecord | None:
    """Return the record with which an update continues. A bootstrap is due if that record is active.

    Raises ChangeRefusedError if the spec would admit clients to a partial dataset without consent.
    """
    spec = desired.bootstrap
    record = status and status.bootstrap
    formed = bool(status and status.formed)
    if record is not None and record.state is BootstrapState.STARTED and lockout is LockoutState.ENDED:
        record = replace(record, state=BootstrapState.COMPLETE)  # Clients are admitted only after a restore has ended.
    may_be_deleted = not (status and status.original)
    has_run_before = desired.previous_bootstrap.completed or (formed and desired.previous_bootstrap.tokens)
    if record is None and may_be_deleted and has_run_before:
        record = BootstrapRecord(
            BootstrapState.COMPLETE, desired.previous_bootstrap.completed, used_tokens=desired.previous_bootstrap.tokens
        )
    if record is None and desired.previous_bootstrap.follows and lockout is LockoutState.DISCARDABLE:
        # Without its record, the instance must not admit clients as if it had been cut over.
        record = BootstrapRecord(BootstrapState.STARTED, desired.previous_bootstrap.requested, follows=True)
    if spec is None and awaits_cutover(record):
        return record
    used = (*desired.previous_bootstrap.tokens, *(record.used_tokens if record else ()))
    unfinished = record if record and (record.is_preparing or record.state is BootstrapState.STARTED) else None
    has_new_token = spec is not None and spec.token not in ("", *used)
    resumes = spec is not None and unfinished is not None and spec.token == unfinished.token
    is_requested = record is None or has_new_token or resumes
    if spec is None or not is_requested:
        return record if unfinished is None else _withdrawn(unfinished, desired)
    tokens = tuple(dict.fromkeys(filter(None, (*used, spec.token))))
    request = BootstrapRecord(
        BootstrapState.PENDING, spec.origin, token=spec.token, used_tokens=tokens, follows=spec.follow
    )
    return replace(request, was_serving=formed) if unfinished is None else _continued(unfinished, request)


def awaits_cutover(record: BootstrapRecord | None) -> bool:
    """Return whether the removal of `bootstrap` is a cutover, and not the cancellation of a restore."""
    return record is not None and record.follows and record.state is BootstrapState.STARTED


def _continued(unfinished: BootstrapRecord, request: BootstrapRecord) -> BootstrapRecord:
    if unfinished.is_following and not request.follows:
        raise ChangeRefusedError(
            f"the instance follows {unfinished.origin}, and a single copy would discard what it has",
            where="bootstrap",
            remedy="To cut over, remove the whole key `bootstrap`. To keep following, set `source.follow: true` again.",
        )
    if (unfinished.origin, unfinished.token) == (request.origin, request.token):
        return replace(unfinished, follows=request.follows)
    request = replace(request, was_serving=unfinished.was_serving)
    if unfinished.is_preparing:
        return request
    return replace(request, state=unfinished.state, safety_backup=unfinished.safety_backup)


def _withdrawn(unfinished: BootstrapRecord, desired: AssignmentInputs) -> BootstrapRecord | None:
    has_consent = desired.bootstrap is None and _consent_to_withdrawal(desired, unfinished).is_given
    if not unfinished.is_preparing and not has_consent:
        raise ChangeRefusedError(
            "the spec no longer requests the restore that is in progress",
            where=desired.instance,
            cause=f"the instance has a partial copy of {unfinished.origin}",
            remedy=recovery_options(desired, unfinished),
        )
    return canceled(unfinished)


def canceled(record: BootstrapRecord) -> BootstrapRecord | None:
    """Return the record after a request has been canceled. If it has changed no data, its token can be used again."""
    if not record.token:
        return None
    used = tuple(token for token in record.used_tokens if token != record.token or not record.is_preparing)
    return replace(record, state=BootstrapState.CANCELED, used_tokens=used)


def discards_data(desired: AssignmentInputs, record: BootstrapRecord, lockout: LockoutState) -> bool:
    """Return whether the planned `record` discards data that clients may have written.

    Otherwise it finds the instance empty, or deletes the partial copy of an earlier attempt.
    """
    if record.is_preparing:
        return record.is_in_place and record.token not in desired.previous_bootstrap.tokens
    return record.state is BootstrapState.STARTED and lockout is not LockoutState.DISCARDABLE


def require_consent(desired: AssignmentInputs, record: BootstrapRecord | None, lockout: LockoutState) -> None:
    """Raise ChangeRefusedError if the planned `record` discards data, and the spec does not allow that."""
    if record is None or not discards_data(desired, record, lockout):
        return
    consent = desired.consent_to(Loss.RESTORE, f"{record.origin} {record.token}")
    if not consent.is_given:
        raise ChangeRefusedError(
            "a restore in place needs consent"
            if record.is_preparing
            else "resuming the restore needs consent, because clients may have had access since it began",
            where=desired.instance,
            cause=f"it replaces all keys and functions with {record.origin}",
            remedy=f"Set {consent.line}, or remove `bootstrap`.",
        )


def _consent_to_withdrawal(desired: AssignmentInputs, record: BootstrapRecord) -> Consent:
    return desired.consent_to(Loss.PARTIAL_RESTORE, record.token)


def describe_withdrawal(desired: AssignmentInputs, record: BootstrapRecord) -> str:
    """Return the preview line for an active bootstrap whose key was removed."""
    if record.state is BootstrapState.STARTED:
        line = _consent_to_withdrawal(desired, record).line
        return f"cancel the bootstrap and serve a partial copy of {record.origin}, which needs {line}"
    return "cancel the bootstrap, which has changed no data" if record.is_preparing else "admit clients"


def recovery_options(desired: AssignmentInputs, record: BootstrapRecord) -> str:
    """Return the remedy for an instance with a partial dataset."""
    token = f" and the token `{record.token}`" if record.token else ""
    previous = f" Backup {record.safety_backup} has the previous data." if record.safety_backup else ""
    line = _consent_to_withdrawal(desired, record).line
    return (
        f"Clients stay locked out. To finish, run `pulumi up` with this or another origin in `bootstrap`{token}."
        f"{previous} To serve the partial data instead, remove `bootstrap` and set {line}."
    )
