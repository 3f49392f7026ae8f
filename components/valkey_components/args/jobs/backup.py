"""The spec key `backup`, and the storage locations and Job settings that `bootstrap` shares with it."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date
from functools import partial
from typing import Annotated, ClassVar
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from pydantic import AfterValidator, Field

from valkeyctl.backup.names import AZURE_KEY, GCS_KEY, KEY_ID_VARIABLE, MAX_SHRINK_PERCENT, SECRET_KEY_VARIABLE
from valkeyctl.dataplane.connection.tls import CA_FILE
from valkeyctl.kube.labels import JOB_IMAGE_KEYS, backup_name

from ...config.versions import reference_problem
from ..deferred import Plain, UnresolvedError
from ..pod import Annotations, PodCustomization
from ..resources import Amounts, Resources, VolumeSize
from ..validation import (
    IfMissing,
    Model,
    ObjectName,
    Problem,
    SecretKeyName,
    SecretReference,
    between,
    checked,
    fail,
    matching,
    raise_problems,
)
from .schedule import longest_interval_s, skipped_run, valid_schedule

RCLONE_IMAGE = "rclone/rclone:1.76.1"
#: Wider than the rules of Amazon S3, because other servers allow more.
BUCKET = r"[A-Za-z0-9][A-Za-z0-9._-]{1,253}[A-Za-z0-9]"
MAX_BACKUPS = 1000
MAX_AGE_DAYS = 3650
TIMEOUT_RANGE_S = (60, 86400)
_HTTP_PORT = 80
_HTTPS_PORT = 443
#: The port to which GKE redirects requests for its metadata server, unless it runs Dataplane V2.
_GKE_METADATA_PORT = 988
_PATH_SEGMENT = re.compile(r"(?!\.\.?$)[\w.=@+-]+", re.ASCII)
_DEFAULT_PATH = 'Defaults to `<namespace>/<instance>`; `""` is the root. Give each instance a path of its own.'
_HOUR_S = 3600
_DAY_S = 86400
_UTC = "Etc/UTC"
#: The `schedule` of backups that are taken only on demand.
NEVER = "never"


def _storage_path(value: str) -> str:
    path = value.strip("/")
    if path and not all(map(_PATH_SEGMENT.fullmatch, path.split("/"))):
        fail("must be a path such as prod/sessions, of letters, digits and the characters . _ - = @ +, without ..")
    return path


def _endpoint(value: str) -> str:
    if "@" in value:
        # The problem has no value, so that a password in the URL is not printed.
        raise_problems([Problem((), None, "must not contain credentials; set credentialsSecret")])
    try:
        url = urlsplit(value)
        is_valid = value.startswith(("http://", "https://")) and bool(url.hostname) and url.port != 0 and not url.query
    except ValueError:
        is_valid = False
    return value if is_valid else fail("must be a URL, such as https://s3.example.com or http://minio.storage.svc:9000")


def _port_of(url: str) -> int:
    parts = urlsplit(url)
    default = _HTTP_PORT if parts.scheme == "http" else _HTTPS_PORT
    return parts.port or default


#: A relative path without `..`. Leading and trailing slashes are removed.
StoragePath = Annotated[str, AfterValidator(_storage_path)]
_Word = Annotated[
    str, matching(r"[\w-]+", "must be only a name, of letters, digits and hyphens; a URL goes into endpoint")
]
# The API server checks the name, because this machine may have no time zone database.
_TIME_ZONE = r"(?i)(?!local$)[a-z][\w+-]*(/[\w+-]+)*"
_TimeZone = Annotated[str, matching(_TIME_ZONE, "must be a name from the tz database, such as Europe/Berlin")]


class S3Credentials(SecretReference):
    """A reference to an access key in a Kubernetes Secret."""

    access_key_id_key: SecretKeyName = Field(
        default=KEY_ID_VARIABLE, description="Key of the access key ID in the Secret.", examples=["accessKey"]
    )
    secret_access_key_key: SecretKeyName = Field(
        default=SECRET_KEY_VARIABLE,
        description="Key of the secret access key in the Secret.",
        examples=["secretKey"],
    )


class AzureCredentials(SecretReference):
    """A reference to the access key of a storage account in a Kubernetes Secret."""

    key: SecretKeyName = Field(default=AZURE_KEY, description="Key of the access key in the Secret.", examples=["key"])


class GcsCredentials(SecretReference):
    """A reference to the JSON key of a Google service account in a Kubernetes Secret."""

    key: SecretKeyName = Field(default=GCS_KEY, description="Key of the JSON key in the Secret.", examples=["sa.json"])


class CaSecret(SecretReference):
    """A reference to a PEM bundle of CA certificates in a Kubernetes Secret."""

    key: SecretKeyName = Field(default=CA_FILE, description="Key of the bundle in the Secret.", examples=["ca.crt"])


class Bucket(Model):
    """The keys that all kinds of object storage share."""

    #: The TCP ports of the endpoints that provide a workload identity: token services and instance metadata.
    identity_ports: ClassVar[tuple[int, ...]] = (_HTTP_PORT, _HTTPS_PORT)

    path: StoragePath | None = Field(
        default=None, description=f"Prefix of the objects. {_DEFAULT_PATH}", examples=["prod/sessions"]
    )
    endpoint: Annotated[str, AfterValidator(_endpoint)] | None = Field(
        default=None,
        description="URL of the API. Omit it for the public endpoint of Amazon, Azure or Google.",
        examples=["https://storage.example.com"],
    )
    ca_secret: CaSecret | None = Field(
        default=None, description="Secret with the CAs that verify `endpoint`, in place of the public ones."
    )

    def _problems(self) -> Iterator[Problem]:
        if self.ca_secret is not None and (self.endpoint or "").startswith("http://"):
            yield Problem(("endpoint",), self.endpoint, "must start with https://, because caSecret is set")


_BucketName = Annotated[
    str, matching(BUCKET, "must be only the name of a bucket, such as backups; a prefix goes into path")
]
_IDENTITY = "If omitted, the workload identity of the ServiceAccount `<instance>-backup` is used."


class S3(Bucket):
    """A path in an S3-compatible bucket."""

    bucket: _BucketName = Field(description="Name of the bucket, which must exist.", examples=["backups"])
    region: _Word | None = Field(
        default=None, description="Region of the bucket, if the server needs one.", examples=["eu-west-1"]
    )
    provider: _Word | None = Field(
        default=None,
        description="[rclone's name](https://rclone.org/s3/#s3-provider) for the kind of server, such as `Minio`, "
        "`Ceph`, `Cloudflare` or `GCS`. Defaults to `Other` with an `endpoint`, and otherwise to `AWS`.",
        examples=["Minio"],
    )
    credentials_secret: S3Credentials | None = Field(
        default=None, description=f"Secret with an access key. {_IDENTITY}"
    )


class Azure(Bucket):
    """A path in a container of Azure Blob Storage."""

    account: _Word = Field(description="Name of the storage account.", examples=["acmebackups"])
    container: _BucketName = Field(description="Name of the container, which must exist.", examples=["backups"])
    credentials_secret: AzureCredentials | None = Field(
        default=None, description=f"Secret with an access key of the account. {_IDENTITY}"
    )


class Gcs(Bucket):
    """A path in a bucket of Google Cloud Storage."""

    identity_ports: ClassVar[tuple[int, ...]] = (*Bucket.identity_ports, _GKE_METADATA_PORT)

    bucket: _BucketName = Field(description="Name of the bucket, which must exist.", examples=["backups"])
    credentials_secret: GcsCredentials | None = Field(
        default=None, description=f"Secret with the key of a service account. {_IDENTITY}"
    )


class Pvc(Model):
    """A directory on a PersistentVolumeClaim. The instance never deletes the PVC."""

    claim_name: ObjectName | None = Field(
        default=None,
        description="Name of an existing PVC in the instance's namespace. Mutually exclusive with `size`.",
        examples=["backups"],
    )
    size: VolumeSize | None = Field(
        default=None,
        description="Creates the PVC `<instance>-backup` with this size, which can only grow. `pulumi destroy` keeps "
        "the PVC and its namespace. Only in `backup.destination`.",
        examples=["20Gi"],
    )
    storage_class_name: ObjectName | None = Field(
        default=None,
        description="StorageClass of the PVC that `size` creates. Defaults to the cluster's default class. Immutable.",
        examples=["standard"],
    )
    path: StoragePath | None = Field(
        default=None, description=f"Directory on the volume. {_DEFAULT_PATH}", examples=["prod/sessions"]
    )

    def _problems(self) -> Iterator[Problem]:
        if (self.claim_name is None) == (self.size is None):
            fail("must have either claimName, to use an existing PVC, or size, to create one")
        if self.size is None and self.storage_class_name is not None:
            reason = "applies only to a PVC that size creates; remove it to use claimName"
            yield Problem(("storageClassName",), self.storage_class_name, reason)

    def claim_of(self, instance: str) -> str:
        """Return the name of the PVC."""
        return self.claim_name or backup_name(instance)


class Destination(Model):
    """A storage location: a bucket or a PVC. Its keys are mutually exclusive."""

    #: Whether all keys may be omitted.
    is_optional: ClassVar[bool] = False

    s3: S3 | None = Field(
        default=None,
        description="An S3-compatible bucket.",
        examples=[{"bucket": "backups", "credentialsSecret": {"name": "backup-credentials"}}],
    )
    azure: Azure | None = Field(default=None, description="A container of Azure Blob Storage.")
    gcs: Gcs | None = Field(default=None, description="A bucket of Google Cloud Storage.")
    pvc: Pvc | None = Field(default=None, description="A PersistentVolumeClaim.")

    def _problems(self) -> Iterable[Problem]:
        if len(self.places) > 1:
            fail(f"{' and '.join(self.places)} are mutually exclusive; keep one")
        if not self.places and not self.is_optional:
            fail("must have s3, azure, gcs or pvc, as in {s3: {bucket: backups}} or {pvc: {size: 20Gi}}")
        return ()

    @property
    def places(self) -> dict[str, S3 | Azure | Gcs | Pvc]:
        """The location by its key. A valid spec has at most one."""
        return {key: place for key in Destination.model_fields if (place := getattr(self, key)) is not None}

    @property
    def ports(self) -> set[int]:
        """The TCP ports that a Job connects to for this location."""
        if (bucket := self.s3 or self.azure or self.gcs) is None:
            return set()
        if bucket.credentials_secret is None:
            return {_port_of(bucket.endpoint or ""), *bucket.identity_ports}
        # Google exchanges a key for a token.
        ports = {_port_of(bucket.endpoint or "")}
        if self.gcs:
            ports.add(_HTTPS_PORT)
        return ports


class JobResources(Resources):
    """Resource requests and limits of a Job's container."""

    container: ClassVar[str] = "a Job"
    min_memory: ClassVar[str] = "192Mi"


class JobSettings(PodCustomization):
    """Settings of the Jobs that move data. Their Pods also follow the instance's Pod settings and `agent.image`."""

    #: The spec key of these settings, for errors.
    key: ClassVar[str] = "backup"

    resources: JobResources = Field(
        default=JobResources(requests=Amounts(cpu="100m", memory="192Mi"), limits=Amounts(memory="384Mi")),
        description="CPU and memory of the Job, which does not need more memory for a larger dataset. A value "
        "replaces the whole default.",
        examples=[{"requests": {"cpu": "500m", "memory": "256Mi"}, "limits": {"memory": "256Mi"}}],
    )
    rclone_image: Annotated[str, checked(partial(reference_problem, example=RCLONE_IMAGE))] = Field(
        default=RCLONE_IMAGE,
        description="Image with `cp` and a static `/usr/local/bin/rclone`, with a tag or digest. It is used only for "
        "a bucket.",
        examples=[f"registry.example.com/{RCLONE_IMAGE}"],
    )
    service_account_annotations: Annotations | None = Field(
        default=None,
        description="Annotations of the Jobs' ServiceAccount `<instance>-backup`, such as the role of a workload "
        "identity.",
        examples=[{"eks.amazonaws.com/role-arn": "arn:aws:iam::123456789012:role/backup"}],
    )

    def _problems(self) -> Iterator[Problem]:
        reason = (
            f"must be one of {', '.join(JOB_IMAGE_KEYS)}, because another container would keep the Job from ending; "
            "add a sidecar under initContainers, with restartPolicy: Always"
        )
        for index, name in enumerate(item["name"] for item in self.containers or ()):
            if name not in JOB_IMAGE_KEYS:
                yield Problem(("containers", index, "name"), name, reason)

    def proxy_ports(self) -> Iterator[int]:
        """Yield the TCP port of each proxy that a container's environment names with a literal value."""
        for container in (*(self.containers or ()), *(self.init_containers or ())):
            for variable in container.get("env") or ():
                # `customize` and the API server report a malformed variable.
                with suppress(KeyError, TypeError, ValueError):
                    if str(variable["name"]).upper() in ("HTTP_PROXY", "HTTPS_PROXY") and (value := variable["value"]):
                        yield _port_of(value if "://" in value else f"http://{value}")

    @property
    def egress_ports(self) -> set[int]:
        """The TCP ports outside the instance that the Jobs connect to."""
        return set()


_Count = Annotated[int, between(1, MAX_BACKUPS, f"must be 1 to {MAX_BACKUPS}")]


class Retention(Model):
    """The backups to keep: those that `count` or any tier selects. Tiers skip UTC periods without a backup."""

    count: _Count | None = Field(default=None, description="Number of newest scheduled backups to keep.", examples=[14])
    daily: _Count | None = Field(default=None, description="Number of days whose last backup is kept.", examples=[7])
    weekly: _Count | None = Field(
        default=None, description="Number of weeks, from Monday to Sunday, whose last backup is kept.", examples=[4]
    )
    monthly: _Count | None = Field(
        default=None, description="Number of months whose last backup is kept.", examples=[12]
    )
    max_age_days: Annotated[int, between(1, MAX_AGE_DAYS, f"must be 1 to {MAX_AGE_DAYS} days")] | None = Field(
        default=None,
        description="Days after which a backup is deleted, even if another key selects it. `--keep-for` overrides it.",
        examples=[400],
    )

    def _problems(self) -> Iterable[Problem]:
        tiers = (("daily", self.daily, 1), ("weekly", self.weekly, 7), ("monthly", self.monthly, 31))
        for tier, periods, days in tiers:
            if periods and self.max_age_days and self.max_age_days < (needed := (periods - 1) * days):
                fail(f"maxAgeDays would delete backups that {tier} keeps; remove it, or raise it to {needed}")
        return ()


class BackupVerification(Model):
    """The restore drill: a Job that loads the newest backup into a scratch server."""

    schedule: Annotated[str, AfterValidator(valid_schedule)] | None = Field(
        default=None,
        description="Cron schedule of the drill. If omitted, backups are verified only on demand.",
        examples=["0 5 * * 0"],
    )


def _schedule_or_never(value: str) -> str:
    return value if value == NEVER else valid_schedule(value)


_SCHEDULE_REQUIRED = IfMissing(f'is required; set a cron schedule such as "0 3 * * *", or {NEVER} to back up on demand')


class Backup(JobSettings):
    """Backups of an instance: an RDB file of each shard, and a manifest."""

    destination: Destination = Field(
        description="Where the backups are stored.", examples=[{"s3": {"bucket": "backups"}}]
    )
    schedule: Annotated[str, AfterValidator(_schedule_or_never), _SCHEDULE_REQUIRED] = Field(
        description='Cron schedule, such as `"0 3 * * *"`, or `never` to take backups only on demand.',
        examples=["0 3 * * *"],
    )
    time_zone: _TimeZone = Field(
        default=_UTC, description="Time zone of `schedule` and `verify.schedule`.", examples=["Europe/Berlin"]
    )
    retention: Retention = Field(
        default=Retention(count=7),
        description="Rules that are applied after each successful backup. A value replaces the whole default, so "
        "`{}` keeps all backups.",
        examples=[{"count": 3, "daily": 7, "weekly": 4}],
    )
    max_shrink_percent: Annotated[int, between(1, 100, "must be 1 to 100")] = Field(
        default=MAX_SHRINK_PERCENT,
        description="Percentage of its keys or bytes that the instance or a shard may lose between two backups. Beyond "
        "it, the new backup is flagged, and the previous one is held until you release it. 100 turns that off.",
        examples=[90],
    )
    verify: BackupVerification = Field(default=BackupVerification(), description="The scheduled restore drill.")
    timeout_s: Annotated[int, between(*TIMEOUT_RANGE_S, "must be 60 to 86400 seconds")] = Field(
        default=3600, description="Time limit in seconds for one Job, with its retries.", examples=[7200]
    )
    before_upgrade: Plain[bool] = Field(
        default=True,
        description="Whether `pulumi up` takes a backup before it changes the Valkey version, and stops if that fails.",
    )

    @property
    def creates_claim(self) -> bool:
        """Whether the instance creates the PVC. False if `claimName` is inside an Output, which is known too late."""
        with suppress(UnresolvedError):
            return self.destination.pvc is not None and self.destination.pvc.claim_name is None
        return False

    @property
    def cron_schedule(self) -> str | None:
        """`schedule`, or None if it is `never`."""
        return None if self.schedule == NEVER else self.schedule

    @property
    def may_have_schedule(self) -> bool:
        """Whether `schedule` is not `never`. True if it is an Output, which is known too late."""
        with suppress(UnresolvedError):
            return self.cron_schedule is not None
        return True

    @property
    def max_age_s(self) -> int | None:
        """The age in seconds beyond which the last backup shows that a scheduled one failed, or None without any."""
        return self._overdue_after_s(self.cron_schedule)

    @property
    def max_drill_age_s(self) -> int | None:
        """The same as `max_age_s` for the last restore drill."""
        return self._overdue_after_s(self.verify.schedule)

    def schedule_warnings(self, today: date) -> Iterator[str]:
        """Yield a warning for each schedule with a run in the next year that `time_zone` skips."""
        try:
            zone = ZoneInfo(self.time_zone)
        except ZoneInfoNotFoundError:
            return  # The API server validates the name, and its tz database can be newer.
        for key, schedule in (("schedule", self.cron_schedule), ("verify.schedule", self.verify.schedule)):
            if schedule and (run := skipped_run(schedule, zone, today)):
                yield (
                    f'backup.{key} is "{schedule}", but {zone.key} has no {run.time:%H:%M} on {run.time:%Y-%m-%d}, '
                    f'when the clocks go forward, so Kubernetes skips that run. Use "{run.alternative}", or remove '
                    "backup.timeZone to use UTC"
                )

    def _overdue_after_s(self, schedule: str | None) -> int | None:
        if schedule is None:
            return None
        daylight_saving_s = 0 if self.time_zone in (_UTC, "UTC") else _HOUR_S
        return longest_interval_s(schedule) + self.timeout_s + daylight_saving_s

    @property
    def egress_ports(self) -> set[int]:
        """The TCP ports of the destination."""
        return self.destination.ports
