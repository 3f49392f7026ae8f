"""The creation of an upload's PVC, and the transfer of the files to it. See `receiver` for the protocol."""

import hashlib
import secrets
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress

from valkeyctl.backup.storage import CHUNK_BYTES, Meter
from valkeyctl.cli.upload.files import LocalData, LocalFile
from valkeyctl.cli.upload.objects import Target, claim_manifest, job_manifest
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiNotFoundError, KubeError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.api.portforward import SocketLike, open_tunnel
from valkeyctl.kube.pods.volumes import claims_path
from valkeyctl.operations.check.pod_templates import OPENSHIFT_API
from valkeyctl.operations.steps.backup.diagnosis import JobStartError
from valkeyctl.operations.steps.backup.runner import ReadyJob, ready_job
from valkeyctl.operations.steps.namespaces import RESTRICTED
from valkeyctl.operations.steps.pods.jobs import delete_job

#: Seconds for which the Pod may accept no data, as while it reads a file back, and the slowest speed of that.
_TIMEOUT_S = 120.0
_MIN_READ_BYTES_PER_S = 10 << 20


def upload(api: Api, data: LocalData, target: Target, operation: Operation) -> bool:
    """Create the PVC, and return once its files have their checksums. Returns whether the namespace was created.

    Raises ValkeyctlError. After any failure, also an interrupt, the PVC is deleted.
    """
    _require_storage_class(api, target.storage_class)
    token = secrets.token_hex(32)
    is_openshift = api.find(OPENSHIFT_API) is not None
    job = job_manifest(target, data, hashlib.sha256(token.encode()).hexdigest(), platform_assigns_user=is_openshift)
    is_new_namespace = _create_claim(api, target)
    with ExitStack() as on_failure:
        on_failure.callback(_discard, api, target)
        try:
            with ready_job(api, job, operation, action="the upload") as ready:
                _send_to_job(api, ready, token, data, operation)
        except JobStartError as error:
            # The usual remedies name keys of a spec, which this Job does not have.
            error.remedy = "Fix the cause, or pass another `--storage-class`, `--size` or `--image`."
            raise
        on_failure.pop_all()
    return is_new_namespace


def _send_to_job(api: Api, job: ReadyJob, token: str, data: LocalData, operation: Operation) -> None:
    try:
        with closing(open_tunnel(api, job.namespace, job.pod, job.details["port"], _TIMEOUT_S)) as tunnel:
            tunnel.settimeout(_TIMEOUT_S + data.size_bytes / _MIN_READ_BYTES_PER_S)
            send(tunnel, token, data, operation)
    except OSError as error:
        job.raise_if_failed()
        raise ValkeyctlError(
            f"cannot send the files to Pod {job.pod}", cause=str(error), remedy="Run the command again."
        ) from error


def send(connection: SocketLike, token: str, data: LocalData, operation: Operation) -> None:
    """Send the files, and wait until the receiver has verified them. Raises OSError, or ValkeyctlError."""
    connection.sendall(f"{token}\n".encode())
    for file in data.files:
        activity = f"uploading {file.name} ({format_bytes(file.size_bytes)})"
        operation.progress(activity)
        meter = Meter()
        for chunk in meter.measure(_chunks(file), activity, operation):
            connection.sendall(chunk)
        if meter.digest.hexdigest() != file.sha256:
            raise ValkeyctlError(f"{file.path} has changed since it was checked", remedy="Run the command again.")
    operation.progress("verifying the files on the volume")
    if connection.recv(1) != b"\n":
        raise ConnectionError("the connection was closed before the files were verified")
    connection.sendall(b"\n")


def _chunks(file: LocalFile) -> Iterator[bytes]:
    with file.path.open("rb") as stream:
        while chunk := stream.read(min(CHUNK_BYTES, file.size_bytes - stream.tell())):
            yield chunk


def _require_storage_class(api: Api, name: str | None) -> None:
    """Raise ValkeyctlError for a misspelled class, with which the Pod would wait for minutes. RBAC may hide them."""
    if not name:
        return
    with suppress(ApiForbiddenError):
        names = sorted(item["metadata"]["name"] for item in api.items(path_of("storage.k8s.io/v1", "storageclasses")))
        if name not in names:
            raise ValkeyctlError(
                f"StorageClass {name} does not exist",
                cause=f"the Kubernetes cluster has {join_names(names) or 'none'}",
                remedy="Correct `--storage-class`, or omit it for the default class.",
            )


def _create_claim(api: Api, target: Target) -> bool:
    """Create the PVC, and return whether its namespace had to be created. A user may not be allowed to read that."""
    path = claims_path(target.namespace)
    with suppress(ApiNotFoundError):
        api.create(path, claim_manifest(target))
        return False
    metadata = {"name": target.namespace, "labels": RESTRICTED}
    api.create("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    api.create(path, claim_manifest(target))
    return True


def _discard(api: Api, target: Target) -> None:
    with suppress(KubeError):  # The error that led here matters more.
        delete_job(api, target.namespace, target.name)
        api.delete(f"{claims_path(target.namespace)}/{target.name}")
