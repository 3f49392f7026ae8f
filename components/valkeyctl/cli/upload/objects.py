"""The PVC of an upload, and the Job that fills it. The Pod meets the `restricted` Pod Security Standard."""

import inspect
import json
import math
import secrets
from dataclasses import dataclass

from valkeyctl.cli.upload import receiver
from valkeyctl.cli.upload.files import LocalData
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import JOB_CONTAINER, NAME_LABEL, NO_MESH_ANNOTATIONS, NO_MESH_LABELS
from valkeyctl.kube.pods.variables import escape_dollars
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.inputs.agent_image import AGENT_IMAGE

NAME = "valkey-upload"
"""The name label of the objects, and the start of their names."""
_VOLUME_PATH = "/upload"
_GIB = 1 << 30
#: The bytes of a volume for each byte of its files. A file system needs some for itself, and reserves some for root.
_OVERHEAD_RATIO = 1.2
#: The user of the instances' Pods, unless the platform assigns one.
_USER = {"runAsUser": 999, "runAsGroup": 999, "fsGroup": 999}
#: Seconds after which Kubernetes stops an abandoned Job whose Pod never started, and deletes a finished one.
_DEADLINE_S = 86_400
_FINISHED_TTL_S = 60


@dataclass(frozen=True, kw_only=True)
class Target:
    """Where an upload goes.

    Attributes:
        name: The name of the PVC and of the Job.
        size: The size of the PVC, as a Kubernetes quantity.
        storage_class: Its StorageClass, or None for the default one.
        image: An image with Python.
    """

    namespace: str
    name: str
    size: str
    storage_class: str | None
    image: str

    @property
    def storage(self) -> Storage:
        """The size and the StorageClass of the PVC."""
        return Storage(self.size, self.storage_class)

    @property
    def metadata(self) -> Object:
        """The metadata of both objects."""
        return {"name": self.name, "namespace": self.namespace, "labels": {NAME_LABEL: NAME}}


def new_target(
    data: LocalData, namespace: str, *, size: str | None, storage_class: str | None, image: str | None
) -> Target:
    """Return a target with a new name, and defaults for None. Raises ValkeyctlError if `size` is invalid."""
    size = size or f"{math.ceil(data.size_bytes * _OVERHEAD_RATIO / _GIB)}Gi"
    try:
        size_bytes = quantity(size)
    except ValueError as error:
        raise ValkeyctlError(f"`--size` {error}", remedy="Pass a size such as 20Gi, or omit it.") from error
    if size_bytes < data.size_bytes:
        raise ValkeyctlError(f"{data} does not fit into {size}", remedy="Pass a larger `--size`, or omit it.")
    name = f"{NAME}-{secrets.token_hex(3)}"
    return Target(namespace=namespace, name=name, size=size, storage_class=storage_class, image=image or AGENT_IMAGE)


def claim_manifest(target: Target) -> Object:
    """Return the PVC."""
    spec = target.storage.claim_spec()
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": target.metadata, "spec": spec}


def job_manifest(target: Target, data: LocalData, token_sha256: str, *, platform_assigns_user: bool) -> Object:
    """Return the Job that runs `receiver`. It has limits, in case a quota requires them."""
    files = json.dumps([(file.name, file.size_bytes, file.sha256) for file in data.files])
    container = {
        "name": JOB_CONTAINER,
        "image": target.image,
        "command": ["python", "-I", "-c", escape_dollars(inspect.getsource(receiver))],
        "args": [_VOLUME_PATH, token_sha256, files],
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"cpu": "500m", "memory": "128Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [{"name": "upload", "mountPath": _VOLUME_PATH}],
    }
    pod = {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 1,
        "securityContext": {
            "runAsNonRoot": True,
            "seccompProfile": {"type": "RuntimeDefault"},
            **({} if platform_assigns_user else _USER),
        },
        "containers": [container],
        "volumes": [{"name": "upload", "persistentVolumeClaim": {"claimName": target.name}}],
    }
    metadata = {"labels": {NAME_LABEL: NAME, **NO_MESH_LABELS}, "annotations": NO_MESH_ANNOTATIONS}
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": target.metadata,
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": _DEADLINE_S,
            "ttlSecondsAfterFinished": _FINISHED_TTL_S,
            "template": {"metadata": metadata, "spec": pod},
        },
    }
