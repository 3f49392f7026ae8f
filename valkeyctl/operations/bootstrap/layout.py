"""The slot layout of a new cluster that is filled from a backup (ADR 29).

Scaling leaves another layout than a new cluster has. Large keys or hash tags from two shards of the backup could then
meet in one shard, and not fit.
"""

from __future__ import annotations

from valkeyctl.backup.dataset import Dataset
from valkeyctl.dataplane.cluster.slots.layout import Layout, SlotSet, planned_layout
from valkeyctl.dataplane.operation import Operation
from valkeyctl.kube.labels import bootstrap_name
from valkeyctl.kube.records.status import record_kubernetes_cluster
from valkeyctl.operations.backup.jobs import job_from, read_template
from valkeyctl.operations.backup.runner import run_job
from valkeyctl.operations.props import AssignmentInputs
from valkeyctl.operations.session import kube_client
from valkeyctl.operations.update import API_RETRY_S


def layout_of_backup(desired: AssignmentInputs, operation: Operation) -> Layout:
    """Return the balanced layout that is closest to the backup's, or `desired.layout` for another number of shards.

    A Job reads the manifest, because this machine may have no access to it. Idempotent. Raises JobError or KubeError.
    """
    api = kube_client(desired.ref, retry_s=API_RETRY_S)
    template = read_template(api, desired.namespace, bootstrap_name(desired.instance))
    if template is None or desired.bootstrap is None:
        return desired.layout  # The bootstrap reports the missing template.
    record_kubernetes_cluster(api, desired.namespace, desired.instance)  # `latest` depends on it.
    job = job_from(template, f"{desired.instance}-layout", ["inspect", f"--backup={desired.bootstrap.backup}"])
    result = run_job(
        api, job, operation, action="the bootstrap", spec_key="bootstrap", stall_timeout_s=desired.timeout_s
    )
    slots = tuple(map(SlotSet.parse, Dataset.from_json(result).slots))
    return planned_layout(desired.shards, slots) if len(slots) == desired.shards else desired.layout
