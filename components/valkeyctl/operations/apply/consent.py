"""The records through which `allowDataLoss` ends with the update that it was given for (ADR 8)."""

from collections.abc import Generator
from contextlib import contextmanager, suppress

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.labels import CLUSTER
from valkeyctl.kube.leases.primary import withdraw_data_loss_consent
from valkeyctl.kube.records.status import ConsentRecord, InstanceStatus, ensure_status, write_consent
from valkeyctl.operations.inputs.consent import last_serial
from valkeyctl.operations.inputs.props import AssignmentInputs


@contextmanager
def using_consent(desired: AssignmentInputs, status: InstanceStatus | None, api: Api) -> Generator[None]:
    """Wrap an update, whose success uses up its own codes and those of the unfinished updates before it.

    Idempotent. Raises KubeError.
    """
    record = status.consent if status else ConsentRecord()
    serial = max(record.begun, desired.used_consent, last_serial(desired.consent))
    if serial <= record.used:
        yield
        return
    ensure_status(api, desired.namespace, desired.instance, desired.owner, architecture=desired.architecture)
    write_consent(api, desired.namespace, desired.instance, ConsentRecord(serial, record.used))
    try:
        yield
    finally:
        if desired.architecture != CLUSTER:
            # An error must not hide that of the update. The next primary removes the annotation too.
            with suppress(KubeError):
                withdraw_data_loss_consent(api, desired.namespace, desired.instance)
    write_consent(api, desired.namespace, desired.instance, ConsentRecord(serial, serial))
