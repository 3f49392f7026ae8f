"""The template of the Job that fills an instance, and the description of its origin for `pulumi up`."""

from valkeyctl.backup.names import ANY_INSTANCE_OPTION, LATEST, RELAXED_OPTION, SOURCE_INSTANCE_OPTION
from valkeyctl.dataplane.auth.acl import BACKUP, RESTORE
from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE
from valkeyctl.kube.labels import PASSWORD_KEY, SOURCE_SECRETS_DIR
from valkeyctl.kube.pods.variables import escape_dollars
from valkeyctl.kube.records.desired_state import SourceConfig
from valkeyctl.operations.inputs.props import BootstrapSpec
lazy from valkeyctl.backup.restore.versions import has_relaxed_check
lazy from valkeyctl.backup.storage import URL_VARIABLE

from ...args.instance import InstanceSettings
from ...args.jobs.backup import Destination
from ...args.jobs.bootstrap import Bootstrap, Source, SourceServer, SourceTls
from ...config.render import Settings, settings_input
from ..metadata import Identity
from .backup import JobPod, Object, Part, bucket_of, cron_job_spec, storage_path

_SOURCE_VOLUME = "job-source"
#: A Job that follows its source may run for weeks, and each drain or preemption counts as a failed Pod.
_FOLLOW_BACKOFF_LIMIT = 1000


def bootstrap_cron_job_spec(identity: Identity, spec: Settings, bootstrap: Bootstrap) -> Object:
    """Return the spec of the suspended CronJob from which `pulumi up` creates the Job.

    The Job has no deadline, because its duration depends on the data. `pulumi up` stops it if it stalls.
    """
    options = [ANY_INSTANCE_OPTION] if _names_backup_location(bootstrap) else []
    if has_relaxed_check(settings_input(spec)["live"]):
        options.append(RELAXED_OPTION)
    if spec.awaits_cutover:
        options.append("--follow")
    elif bootstrap.source is not None:
        options.append(f"--quiet-timeout={spec.timeout_s}")
    bootstrap = bootstrap.with_default_storage(spec.backup)
    origin = _origin(bootstrap, identity.instance)
    secrets = _source_secrets(bootstrap.source) if bootstrap.source else []
    volume = {"name": _SOURCE_VOLUME, "projected": {"sources": secrets, "defaultMode": 0o440}}
    mount = {"name": _SOURCE_VOLUME, "mountPath": SOURCE_SECRETS_DIR, "readOnly": True}
    pod = JobPod(
        identity=identity,
        spec=spec.model_copy(update={"resources": bootstrap.scratch_resources or spec.resources}),
        settings=bootstrap,
        args=["bootstrap", f"--origin={origin}", *_origin_flags(bootstrap), *options],
        storage=bootstrap.storage,
        read_only=True,
        user=RESTORE,
        other_users=[BACKUP] if bootstrap.source else [],  # It reads the copy, to compare it with the source.
        scratch=bootstrap.source is None,
        added=Part(mounts=[mount], volumes=[volume]) if secrets else Part(),
    )
    cron_job = cron_job_spec(pod)
    if spec.awaits_cutover:
        cron_job["jobTemplate"]["spec"]["backoffLimit"] = _FOLLOW_BACKOFF_LIMIT
    return cron_job


def bootstrap_input(instance: str, spec: InstanceSettings) -> BootstrapSpec | None:
    """Return the `bootstrap` input of `SlotAssignment` and `PrimaryAssignment`, or None if there is no Job to run."""
    if spec.bootstrap is None:
        return None
    bootstrap = spec.bootstrap.with_default_storage(spec.backup)
    storage = bootstrap.storage
    return BootstrapSpec(
        origin=_origin(bootstrap, instance),
        backup=bootstrap.backup.name if bootstrap.backup else "",
        any_instance=_names_backup_location(spec.bootstrap),
        rdb=bootstrap.rdb.file if bootstrap.rdb else "",
        source=source_config(bootstrap.source) if bootstrap.source else None,
        location=location_of(storage, instance) if storage else "",
        bucket=bucket_of(storage, instance),
        token=bootstrap.in_place.token if bootstrap.in_place else "",
        backup_first=bootstrap.in_place is None or bootstrap.in_place.backup_first,
        follow=spec.awaits_cutover,
        source_instance=(bootstrap.source and bootstrap.source.instance) or "",
    )


def restore_token(spec: InstanceSettings) -> str | None:
    """Return `bootstrap.inPlace.token`, if the spec has one."""
    in_place = spec.bootstrap and spec.bootstrap.in_place
    return in_place.token if in_place else None


def _names_backup_location(bootstrap: Bootstrap) -> bool:
    """Return whether the user wrote a location in `bootstrap.backup`. Call it before `with_default_storage`."""
    return bootstrap.backup is not None and bool(bootstrap.backup.places)


def _origin(bootstrap: Bootstrap, instance: str) -> str:
    """Return `BootstrapSpec.origin`. It omits credentials and endpoints, so that correcting them resumes an attempt."""
    if bootstrap.source is not None and bootstrap.source.instance:
        return f"the instance {bootstrap.source.instance}"
    if bootstrap.source is not None:
        return f"the source {bootstrap.source.host}:{bootstrap.source.port}"
    location = location_of(bootstrap.storage, instance)
    if bootstrap.rdb is not None:
        return f"{location}/{bootstrap.rdb.file}"
    name = bootstrap.backup.name if bootstrap.backup else LATEST
    if name == LATEST:
        return f"the latest backup in {location}"
    return f"backup {name} in {location}"


def location_of(storage: Destination | None, instance: str) -> str:
    """Return the URL by which messages name a storage location."""
    if bucket := bucket_of(storage, instance):
        return bucket.variables[URL_VARIABLE]
    if storage is not None and storage.pvc is not None:
        return storage_path(f"pvc://{storage.pvc.claim_of(instance)}", storage.pvc.path, instance)
    raise ValueError("the bootstrap has no storage; use `with_default_storage`")


def _origin_flags(bootstrap: Bootstrap) -> list[str]:
    backup = bootstrap.backup
    rdb = bootstrap.rdb
    source = bootstrap.source
    tls = source.tls if source else None
    values = {
        "backup": backup and backup.name,
        "rdb": rdb and rdb.file,
        "sha256": rdb and rdb.sha256,
        "source": source and source.host,
        "source-port": source and source.port,
        "source-user": source and source.username,
    }
    arguments = [escape_dollars(f"--{flag}={value}") for flag, value in values.items() if value]
    if tls:
        arguments.append("--source-tls")
    if tls and tls.server_name:  # A user's value has no `$`, and that of an instance refers to the Pod's namespace.
        arguments.append(f"--source-server-name={tls.server_name}")
    if source and source.instance:
        arguments.append(f"{SOURCE_INSTANCE_OPTION}={source.instance}")
    return arguments


def _source_secrets(source: Source) -> list[Object]:
    """Return the sources of a projected volume with the password and the TLS files."""
    tls = source.tls or SourceTls()
    keys = {PASSWORD_KEY: source.password_secret, CA_FILE: tls.ca_secret}
    files = [(file, secret.name, secret.key) for file, secret in keys.items() if secret]
    files += [(key, tls.certificate_secret, key) for key in (CERT_FILE, KEY_FILE) if tls.certificate_secret]
    return [{"secret": {"name": name, "items": [{"key": key, "path": file}]}} for file, name, key in files]


def source_config(source: SourceServer, *, standby: bool = False) -> SourceConfig:
    """Return the address of a source and the references to its Secrets, for the agents and for the preview."""
    tls = source.tls or SourceTls()
    password, ca = (
        secret and {"secretName": secret.name, "key": secret.key} for secret in (source.password_secret, tls.ca_secret)
    )
    return SourceConfig(
        host=source.host,
        port=source.port,
        username=source.username,
        password=password,
        tls=source.tls is not None,
        ca=ca,
        certificate_secret=tls.certificate_secret,
        server_name=tls.server_name,
        standby=standby,
    )
