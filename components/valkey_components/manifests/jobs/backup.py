"""The Pods, Jobs and CronJobs that run `valkeyctl.backup`. All results are in API format (camelCase).

The Pods meet the `restricted` Pod Security Standard, with read-only root file systems.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any, cast

from valkeyctl.backup.names import (
    JOB_NAME_VARIABLE,
    RECORD_VARIABLE,
    SHRINK_VARIABLE,
    VIA_FILE_VARIABLE,
    ViaFile,
    storage_url,
)
from valkeyctl.dataplane.auth.acl import BACKUP, RESTORE
from valkeyctl.dataplane.connection.tls import CA_FILE
from valkeyctl.kube.api.objects import with_added
from valkeyctl.kube.labels import (
    COMPONENT_LABEL,
    JOB_COMPONENT,
    JOB_CONTAINER,
    JOB_IMAGE_KEYS,
    JOB_NAME_LABEL,
    NO_MESH_ANNOTATIONS,
    NO_MESH_LABELS,
    RCLONE_CONTAINER,
    SCRATCH_CONTAINER,
    SYSTEM_VOLUME,
    backup_name,
    job_selector,
    system_secret_name,
)
from valkeyctl.kube.pods.variables import escape_dollars
from valkeyctl.operations.inputs.props import NAMESPACE_REFERENCE, BucketAccess
from valkeyctl.operations.inputs.retention import FLAGS, RetentionInputs
lazy from valkeyctl.backup import scratch
lazy from valkeyctl.backup.dataset import encoding_settings
lazy from valkeyctl.backup.report import EXIT_PERMANENT
lazy from valkeyctl.backup.storage import CA_FILE_VARIABLE, RCLONE_VARIABLE, SERVICES, URL_VARIABLE, VOLUME_VARIABLE
lazy from valkeyctl.operations.inputs.buckets import bucket_access

from ...args.jobs.backup import Backup, Destination, JobSettings, Pvc
from ...args.jobs.schedule import mean_interval_s, shortest_interval_s
from ...args.pod import PodCustomization, inherited_value
from ...config.render import Settings, exceeds_forking_share, modules_input, settings_input
from ..metadata import Identity
from ..network import tls
from ..pod.code import BYTECODE_DIGEST, BYTECODE_MOUNT, INSTALLER_MOUNTS, job_code, server_code
from ..pod.customize import added_container, customize
from ..pod.scheduling import job_scheduling
from ..pod.template import SYSTEM_DIR, TOKEN_DIR, base_container, base_pod_spec, from_field, token_volume

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import PodTemplateSpecArgsDict

Object = dict[str, Any]

_RCLONE_DIR = "/opt/rclone"
_CA_DIR = "/etc/storage-ca"
_PVC_DIR = "/backups"
_TMP_DIR = "/tmp"  # noqa: S108 - a volume of the Pod
_RCLONE_IN_IMAGE = "/usr/local/bin/rclone"
#: The environment variable with the contents of the scratch server's config file.
_SCRATCH_CONFIG = "SCRATCH_CONFIG"
#: Seconds in which a terminating Job deletes its unfinished files.
_GRACE_S = 30
#: A CronJob needs a schedule even if it is suspended.
_UNUSED_SCHEDULE = "@yearly"
#: The label by which Azure's webhook selects the Pods that get the token of a workload identity.
_AZURE_IDENTITY = {"azure.workload.identity/use": "true"}


@dataclass(frozen=True)
class Part:
    """The additions of one feature to the Job's container (`env` and `mounts`) and to the Pod.

    Volume names start with `job-`, because the user's volumes may join them.
    """

    env: Sequence[Mapping[str, Any]] = ()
    mounts: Sequence[Mapping[str, Any]] = ()
    volumes: Sequence[Mapping[str, Any]] = ()
    init_containers: Sequence[Mapping[str, Any]] = ()


@dataclass(frozen=True, kw_only=True)
class JobPod:
    """The inputs of the Pod template of a Job.

    Attributes:
        spec: The instance's spec, for the images, the placement, the security context and TLS.
        args: The subcommand and its arguments.
        storage: The location that the Job uses, if any.
        read_only: Whether a PVC is mounted read-only.
        user: The system user whose password is mounted, or None if the Job does not connect to the servers.
        other_users: Further system users whose passwords are mounted.
        scratch: Whether the Pod has a scratch server, which loads RDB files.
        added: What only this Job needs.
    """

    identity: Identity
    spec: Settings = field(hash=False)
    settings: JobSettings = field(hash=False)
    args: Sequence[str]
    storage: Destination | None = None
    read_only: bool = False
    user: str | None = BACKUP
    other_users: Sequence[str] = ()
    scratch: bool = False
    added: Part = field(default=Part(), hash=False)


def job_labels(identity: Identity) -> dict[str, str]:
    """Return the labels of the Jobs and their Pods. No Service, budget or NetworkPolicy of the servers selects them."""
    return identity.labels() | job_selector(identity.instance) | {COMPONENT_LABEL: JOB_COMPONENT}


def retention_input(backup: Backup) -> RetentionInputs:
    """Return the `retention` input of `Preflight`."""
    rules = _retention_rules(backup)
    schedule = backup.cron_schedule
    if not schedule:
        return rules
    return replace(rules, interval_s=mean_interval_s(schedule), shortest_interval_s=shortest_interval_s(schedule))


def _retention_rules(backup: Backup) -> RetentionInputs:
    return RetentionInputs(**{key: getattr(backup.retention, key) for key in FLAGS})


def backup_cron_job_spec(identity: Identity, spec: Settings, backup: Backup) -> Object:
    """Return the spec of the CronJob that takes backups."""
    args = ["create", *_retention_rules(backup).arguments, f"--timeout={backup.timeout_s}"]
    job_name = from_field(JOB_NAME_VARIABLE, f"metadata.labels['{JOB_NAME_LABEL}']")
    variables = {SHRINK_VARIABLE: str(backup.max_shrink_percent)}
    if exceeds_forking_share(spec):
        variables[VIA_FILE_VARIABLE] = (ViaFile.ALL if spec.persistence else ViaFile.REPLICAS).value
    added = Part(env=[*_variables(variables), job_name])
    pod = JobPod(identity=identity, spec=spec, settings=backup, args=args, storage=backup.destination, added=added)
    return _scheduled(pod, backup, backup.cron_schedule)


def verify_cron_job_spec(identity: Identity, spec: Settings, backup: Backup) -> Object:
    """Return the spec of the CronJob whose Jobs verify the newest backup."""
    pod = JobPod(
        identity=identity,
        spec=spec,
        settings=backup,
        args=["verify"],
        storage=backup.destination,
        read_only=True,
        user=None,
        scratch=True,
        added=Part(env=_variables({RECORD_VARIABLE: "true"})),
    )
    return _scheduled(pod, backup, backup.verify.schedule)


def restore_keys_cron_job_spec(identity: Identity, spec: Settings, backup: Backup) -> Object:
    """Return the spec of the suspended CronJob whose Jobs restore some keys. They fail without further arguments."""
    pod = JobPod(
        identity=identity,
        spec=spec,
        settings=backup,
        args=["restore-keys"],
        storage=backup.destination,
        read_only=True,
        user=RESTORE,
        scratch=True,
    )
    return cron_job_spec(pod, timeout_s=backup.timeout_s)


def _scheduled(pod: JobPod, backup: Backup, schedule: str | None) -> Object:
    """Return the spec of a CronJob that is suspended without a schedule, and during a pause."""
    return cron_job_spec(pod, timeout_s=backup.timeout_s) | {
        "schedule": schedule or _UNUSED_SCHEDULE,
        "timeZone": backup.time_zone,
        "suspend": schedule is None or pod.spec.paused,
    }


def cron_job_spec(pod: JobPod, *, timeout_s: int | None = None) -> Object:
    """Return the spec of a suspended CronJob. Its Jobs start up to two further Pods, all within `timeout_s` seconds."""
    permanent = {"containerName": JOB_CONTAINER, "operator": "In", "values": [EXIT_PERMANENT]}
    template = job_pod_template(pod)
    added = pod.spec.added_metadata
    job = {
        "backoffLimit": 2,
        **({"activeDeadlineSeconds": timeout_s} if timeout_s else {}),
        "podFailurePolicy": {"rules": [{"action": "FailJob", "onExitCodes": permanent}]},
        "template": {**template, "metadata": with_added(template["metadata"], added)},
    }
    return {
        "schedule": _UNUSED_SCHEDULE,
        "suspend": True,
        "concurrencyPolicy": "Forbid",
        "successfulJobsHistoryLimit": 1,
        "jobTemplate": {"metadata": with_added({"labels": job_labels(pod.identity)}, added), "spec": job},
    }


def job_pod_template(pod: JobPod) -> Object:
    """Return the Pod template of a Job.

    The Pod may run on the same Kubernetes nodes as the servers, and has their labels, annotations, security context and
    pull Secrets unless `pod.settings` has its own. It has no priority class, so that it preempts nothing.
    """
    spec = pod.spec
    storage = pod.storage
    parts = [_base_part(pod)]
    if pod.user:
        parts.append(_servers_part(pod, pod.user))
    if bucket := bucket_of(storage, pod.identity.instance):
        parts.append(_bucket_part(pod, bucket))
    if storage and storage.pvc:
        parts.append(_pvc_part(pod, storage.pvc))
    if pod.scratch:
        parts.append(_scratch_part(pod))
    parts.append(pod.added)
    container = {
        **base_container(JOB_CONTAINER, spec.agent.image, pod.settings.resources),
        "command": job_code(pod.identity.instance).python_command(),
        "args": list(pod.args),
        "env": [variable for part in parts for variable in part.env],
        "volumeMounts": [mount for part in parts for mount in part.mounts],
    }
    init_containers = [item for part in parts for item in part.init_containers]
    identity = _AZURE_IDENTITY if storage and storage.azure and not storage.azure.credentials_secret else {}
    template = {
        # A mesh proxy would keep the Pod from completing.
        "metadata": {
            "labels": job_labels(pod.identity) | NO_MESH_LABELS | identity,
            "annotations": NO_MESH_ANNOTATIONS,
        },
        "spec": {
            **base_pod_spec([cast("Any", container)], grace_s=_GRACE_S),
            **job_scheduling(spec.scheduling),
            **({"initContainers": init_containers} if init_containers else {}),
            "serviceAccountName": backup_name(pod.identity.instance),
            "restartPolicy": "Never",
            "volumes": [volume for part in parts for volume in part.volumes],
        },
    }
    customization = _customization(pod, {JOB_CONTAINER, *(item["name"] for item in init_containers)})
    return dict(
        customize(
            cast("PodTemplateSpecArgsDict", template),
            customization,
            instance=pod.identity.instance,
            key=pod.settings.key,
            registry=spec.image_registry,
        )
    )


def _customization(pod: JobPod, containers: set[str]) -> PodCustomization:
    """Return the Job's own Pod keys, or else those that it inherits. `containers` are the Pod's built-in ones."""
    values = {name: inherited_value(name, pod.settings, pod.spec) for name in PodCustomization.model_fields}
    # The same settings serve Jobs with and without a scratch server.
    absent = JOB_IMAGE_KEYS.keys() - containers
    for name in ("containers", "init_containers"):
        values[name] = [item for item in values[name] or () if item["name"] not in absent]
    return PodCustomization(**values)


def _variables(values: Mapping[str, str | None]) -> list[Object]:
    return [{"name": name, "value": value} for name, value in values.items() if value]


def _read_only(name: str, path: str) -> Object:
    return {"name": name, "mountPath": path, "readOnly": True}


def _secret_volume(name: str, secret: str, key: str, file: str) -> Object:
    items = [{"key": key, "path": file}]
    return {"name": name, "secret": {"secretName": secret, "items": items, "defaultMode": 0o440}}


def _base_part(pod: JobPod) -> Part:
    encoding = encoding_settings(settings_input(pod.spec)["live"])
    identity = {
        "INSTANCE": pod.identity.instance,
        "INSTANCE_OWNER": pod.identity.owner,
        "VALKEY_ARCHITECTURE": pod.identity.architecture,
        "VALKEY_WORKLOAD": pod.spec.workload_type,
        "VALKEY_ENCODING": json.dumps(encoding) if encoding else None,
    }
    return Part(
        env=[from_field("POD_NAMESPACE", "metadata.namespace"), BYTECODE_DIGEST, *_variables(identity)],
        mounts=[
            *INSTALLER_MOUNTS,
            BYTECODE_MOUNT,
            _read_only("job-api", TOKEN_DIR),
            {"name": "job-tmp", "mountPath": _TMP_DIR},
        ],
        volumes=[
            *job_code(pod.identity.instance).volumes,
            server_code(pod.identity.instance).bytecode_volume,
            token_volume("job-api"),
            {"name": "job-tmp", "emptyDir": {"medium": "Memory", "sizeLimit": "16Mi"}},
        ],
    )


def _servers_part(pod: JobPod, user: str) -> Part:
    """Return the credentials for the servers: the passwords of the Pod's users and no other, and the certificates."""
    certificates = pod.spec.tls.secret_of(pod.identity.instance) if pod.spec.tls else None
    login = {"VALKEY_USER": user, "VALKEY_SYSTEM_SECRET": SYSTEM_DIR}
    mount = _read_only(SYSTEM_VOLUME, SYSTEM_DIR)
    volume = _secret_volume(SYSTEM_VOLUME, system_secret_name(pod.identity.instance), user, user)
    volume["secret"]["items"] += [{"key": other, "path": other} for other in pod.other_users]
    if not certificates:
        return Part(env=_variables(login), mounts=[mount], volumes=[volume])
    return Part(
        env=_variables(login | tls.ENVIRONMENT), mounts=[mount, tls.MOUNT], volumes=[volume, tls.volume(certificates)]
    )


def storage_path(root: str, path: str | None, instance: str) -> str:
    """Return the location of `path` below `root`. None selects the default path."""
    return storage_url(root, path, NAMESPACE_REFERENCE, instance)


def bucket_of(storage: Destination | None, instance: str) -> BucketAccess | None:
    """Return the access to the bucket of a location, or None if it has none."""
    for key, place in storage.places.items() if storage else ():
        if key in SERVICES:
            return bucket_access(SERVICES[key], place.model_dump(by_alias=True), NAMESPACE_REFERENCE, instance)
    return None


def _bucket_part(pod: JobPod, bucket: BucketAccess) -> Part:
    """Return rclone's settings, and an init container that copies rclone out of its image."""
    settings = {
        **bucket.variables,
        RCLONE_VARIABLE: f"{_RCLONE_DIR}/rclone",
        CA_FILE_VARIABLE: f"{_CA_DIR}/{CA_FILE}" if bucket.ca_bundle else None,
    }
    env = _variables(settings)
    mounts = [_read_only("job-rclone", _RCLONE_DIR)]
    volumes: list[Object] = [{"name": "job-rclone", "emptyDir": {}}]
    env += [{"name": name, "valueFrom": {"secretKeyRef": asdict(key)}} for name, key in bucket.secret_variables.items()]
    if ca := bucket.ca_bundle:
        mounts.append(_read_only("job-storage-ca", _CA_DIR))
        volumes.append(_secret_volume("job-storage-ca", ca.name, ca.key, CA_FILE))
    install = {
        # It ends before the Job's container starts, so its resources add nothing to the Pod's requests.
        **base_container(RCLONE_CONTAINER, pod.settings.rclone_image, pod.settings.resources),
        "command": ["cp", _RCLONE_IN_IMAGE, _RCLONE_DIR],
        "volumeMounts": [{"name": "job-rclone", "mountPath": _RCLONE_DIR}],
    }
    return Part(env, mounts, volumes, [install])


def _pvc_part(pod: JobPod, pvc: Pvc) -> Part:
    access = {"readOnly": True} if pod.read_only else {}
    claim = pvc.claim_of(pod.identity.instance)
    directory = storage_path(_PVC_DIR, pvc.path, pod.identity.instance)
    return Part(
        env=_variables({URL_VARIABLE: directory, VOLUME_VARIABLE: _PVC_DIR}),
        mounts=[{"name": "job-storage", "mountPath": _PVC_DIR, **access}],
        volumes=[{"name": "job-storage", "persistentVolumeClaim": {"claimName": claim, **access}}],
    )


def _scratch_part(pod: JobPod) -> Part:
    """Return the scratch server as a native sidecar, with the image, resources and modules of the servers."""
    spec = pod.spec
    mount = {"name": "job-scratch", "mountPath": scratch.DIRECTORY}
    config = {name: str(value) for name, value in spec.config.items()}
    sources = _module_sources(spec)
    config_text = escape_dollars(scratch.server_config(config, modules_input(spec)))
    config_file = f"{scratch.DIRECTORY}/{scratch.CONFIG_FILE}"
    server = {
        **base_container(SCRATCH_CONTAINER, spec.server_image, spec.resources),
        "command": ["sh", "-c", f'printf %s "${_SCRATCH_CONFIG}" >{config_file} && exec valkey-server {config_file}'],
        "env": _variables(scratch.ENVIRONMENT | {_SCRATCH_CONFIG: config_text}),
        "restartPolicy": "Always",
        "volumeMounts": [mount, *sources.mounts],
    }
    return Part(
        mounts=[mount],
        volumes=[{"name": "job-scratch", "emptyDir": {}}, *sources.volumes],
        init_containers=[*sources.init_containers, server],
    )


def _module_sources(spec: Settings) -> Part:
    """Return the user's volumes with modules, their mounts in a server, and the init containers that fill them."""
    volumes = {volume["name"]: volume for volume in spec.volumes or ()}
    mounts = [
        mount
        for mount in spec.added_server_mounts
        if mount.get("name") in volumes
        and any(PurePosixPath(module.path).is_relative_to(str(mount.get("mountPath"))) for module in spec.modules or ())
    ]
    needed = {mount["name"] for mount in mounts}
    installers: list[Object] = []
    for container in spec.init_containers or ():
        used = {mount.get("name") for mount in container.get("volumeMounts") or ()}
        if "image" in container and "restartPolicy" not in container and used & needed and used <= volumes.keys():
            installers.append(added_container(container))
            needed |= used
    return Part(mounts=mounts, volumes=[volumes[name] for name in sorted(needed)], init_containers=installers)
