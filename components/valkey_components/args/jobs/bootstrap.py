"""The `bootstrap` key: the data to fill an instance with, from a backup, an RDB file or a running server."""

import ipaddress
from collections.abc import Iterator
from typing import Annotated, ClassVar

from pydantic import AfterValidator, Field

from valkeyctl.backup.names import LATEST
from valkeyctl.dataplane.connection.tls import CERT_FILE, KEY_FILE
from valkeyctl.dataplane.model import CLIENT_PORT

from ...names import object_name_problem
from ..deferred import Plain
from ..pod import PodCustomization
from ..resources import Resources
from ..validation import Model, ObjectName, Port, Problem, SecretKey, ShortString, fail, matching, raise_problems
from .backup import Backup, CaSecret, Destination, JobSettings

#: A backup's name is that of its directory, which may have been renamed.
BACKUP_NAME = r"\w[\w.-]*"
SHA256 = r"[0-9a-fA-F]{64}"


def _file(value: str) -> str:
    if not value.isprintable() or "$" in value or {"", ".", ".."} & set(value.split("/")):
        fail("must be a relative path without $, such as dump.rdb or exports/dump.rdb")
    return value


def _host(value: str) -> str:
    try:
        ipaddress.ip_address(value)
    except ValueError:
        if object_name_problem(value.lower().removesuffix(".")):
            reason = "must be a DNS name or an IP address, without a scheme, password or port"
            raise_problems([Problem((), "(hidden)" if "@" in value else value, reason)])
    return value


Host = Annotated[str, AfterValidator(_host)]
_BackupName = Annotated[
    str, matching(BACKUP_NAME, f"must be {LATEST} or a name from `valkeyctl backup list`, such as 20261130-030000-4f9c")
]
_Sha256 = Annotated[str, matching(SHA256, "must be 64 hexadecimal digits, as sha256sum prints")]


class BootstrapBackup(Destination):
    """A backup to restore. Without a location, it is read from the instance's own `backup.destination`."""

    is_optional: ClassVar[bool] = True

    name: _BackupName = Field(
        default=LATEST,
        description=f"Name of the backup, as `valkeyctl backup list` shows it, or `{LATEST}`.",
        examples=["20261130-030000-4f9c"],
    )


class BootstrapRdb(Destination):
    """An RDB file to restore."""

    file: Annotated[str, AfterValidator(_file)] = Field(
        description="Name of the uncompressed RDB file, relative to `path`. Here, `path` defaults to the root of the "
        "bucket or volume.",
        examples=["exports/dump.rdb"],
    )
    sha256: Annotated[_Sha256, AfterValidator(str.lower)] | None = Field(
        default=None,
        description="Expected SHA-256 checksum of the file. It is checked before the first key is written.",
        examples=["0" * 64],
    )


class SourceTls(Model):
    """TLS settings for the connections to a source."""

    ca_secret: CaSecret | None = Field(
        default=None,
        description="Secret with the CA bundle that verifies the source. Defaults to the public CAs.",
        examples=[{"name": "legacy-ca"}],
    )
    certificate_secret: ObjectName | None = Field(
        default=None,
        description=f"Name of a Secret with `{CERT_FILE}` and `{KEY_FILE}`, if the source requires a client "
        "certificate.",
        examples=["legacy-client"],
    )
    server_name: Host | None = Field(
        default=None,
        description="Name that the source's certificate must cover. Defaults to `host`.",
        examples=["redis.example.com"],
    )


class SourceServer(Model):
    """A server outside the instance, and the credentials for it. It is never modified."""

    host: Host = Field(
        description="DNS name or IP address of the primary, or of any node of a cluster.", examples=["redis.legacy.svc"]
    )
    port: Port = Field(default=CLIENT_PORT, description="Client port of the source.", examples=[6380])
    username: Annotated[str, matching(r"(?u:\S+)", "must be the name of an ACL user, without spaces")] | None = Field(
        default=None,
        description="ACL user on the source. Defaults to `default`. Requires `passwordSecret`.",
        examples=["migration"],
    )
    password_secret: SecretKey | None = Field(
        default=None,
        description="Secret with the password, in the namespace of this instance.",
        examples=[{"name": "legacy-redis", "key": "redis-password"}],
    )
    tls: SourceTls | None = Field(default=None, description="Connects with TLS. Write `{}` for the defaults.")

    def _problems(self) -> Iterator[Problem]:
        if self.username is not None and self.password_secret is None:
            yield Problem(("username",), self.username, "requires passwordSecret")


class Source(SourceServer):
    """A running Redis or Valkey server or cluster. Its data is never modified."""

    host: Host = Field(
        default="",
        description="DNS name or IP address of the primary, or of any node of a cluster. Required without `instance`.",
        examples=["redis.legacy.svc"],
    )
    instance: Plain[ObjectName | None] = Field(
        default=None,
        description="Another instance of this stack, instead of an address and credentials. With `follow`, the cutover "
        "locks its clients out.",
        examples=["sessions"],
    )
    follow: Plain[bool] = Field(
        default=False,
        description="Keeps copying the source's changes. Clients are locked out until you remove `bootstrap`, which is "
        "the cutover.",
    )

    def _problems(self) -> Iterator[Problem]:
        if self.instance is None and "host" not in self.model_fields_set:
            fail("requires host, or instance for an instance of this stack")
        if self.instance is not None and self.model_fields_set - {"instance", "follow"}:
            yield Problem(
                ("instance",), self.instance, "supplies the address and credentials; keep only follow beside it"
            )
        yield from super()._problems()


class InstanceSource(Source):
    """A `Source` whose `instance` has been resolved. `has_policy` is whether a NetworkPolicy isolates that instance."""

    has_policy: bool = False


class InPlace(Model):
    """A request to replace the data of an existing instance."""

    token: ShortString = Field(
        description="Arbitrary string, such as a date. `pulumi up` restores once for each value that the instance has "
        "never had.",
        examples=["incident-4711"],
    )
    backup_first: bool = Field(
        default=True,
        description="Whether to back up the current data to `backup.destination` before it is discarded.",
    )


class Bootstrap(JobSettings):
    """The origin of an instance's data, and the settings of the Job that copies it."""

    key: ClassVar[str] = "bootstrap"

    backup: BootstrapBackup | None = Field(
        default=None,
        description="Restores a backup of any topology and number of shards.",
        examples=[{"name": "latest", "s3": {"bucket": "backups", "path": "prod/sessions"}}],
    )
    rdb: BootstrapRdb | None = Field(
        default=None,
        description="Restores one RDB file from Redis or Valkey.",
        examples=[{"file": "dump.rdb", "pvc": {"claimName": "imports"}}],
    )
    source: Plain[Source | None] = Field(
        default=None,
        description="Copies a running Redis or Valkey, standalone or cluster.",
        examples=[{"host": "redis.legacy.svc", "passwordSecret": {"name": "legacy-redis"}}],
    )
    in_place: InPlace | None = Field(
        default=None,
        description="Replaces all data of an existing instance, once for each new `token`. Requires `allowDataLoss`. "
        "Addresses and passwords do not change.",
        examples=[{"token": "incident-4711", "backupFirst": False}],
    )
    scratch_resources: Resources | None = Field(
        default=None,
        description="CPU and memory of the temporary server that decodes the RDB files. Defaults to the "
        "instance's `resources`. Set it if the file of `rdb` is too large for one server.",
        examples=[{"requests": {"memory": "8Gi"}, "limits": {"memory": "8Gi"}}],
    )

    def _problems(self) -> Iterator[Problem]:
        if sum(origin is not None for origin in (self.backup, self.rdb, self.source)) != 1:
            fail("requires exactly one of backup, rdb and source")
        return super()._problems()

    @property
    def storage(self) -> Destination | None:
        """The location that the Job reads, or None for a source. See `with_default_storage` for a backup."""
        if self.rdb is None:
            return self.backup
        rooted = {key: place.model_copy(update={"path": place.path or ""}) for key, place in self.rdb.places.items()}
        return self.rdb.model_copy(update=rooted)

    @property
    def egress_ports(self) -> set[int]:
        """The TCP ports of the origin."""
        if self.source is not None:
            # A NetworkPolicy sees the port of the Pods, which may differ from that of their Service.
            return {self.source.port, CLIENT_PORT}
        return self.storage.ports if self.storage else set()

    def with_default_storage(self, own: Backup | None) -> Bootstrap:
        """Return a copy that reads its backup from the destination of `own`, unless it names a location itself.

        The copy also gets the Pod keys of `own` that it omits, because they may be needed to reach that destination.
        """
        if own is None or self.backup is None or self.backup.places:
            return self
        backup = self.backup.model_copy(update=own.destination.places)
        inherited = {name: getattr(own, name) for name in PodCustomization.model_fields if getattr(self, name) is None}
        return self.model_copy(update={"backup": backup, **inherited})


def bootstrap_problems(bootstrap: Bootstrap, *, own: Backup | None) -> Iterator[Problem]:
    """Yield the conflicts with other keys. `own` is the instance's key `backup`."""
    backup = bootstrap.backup
    source = bootstrap.source
    in_place = bootstrap.in_place
    if backup is not None and not backup.places and own is None:
        reason = "requires s3, azure, gcs or pvc, because the instance has no backup.destination"
        yield Problem(("bootstrap", "backup"), backup, reason)
    for key, origin in (("backup", backup), ("rdb", bootstrap.rdb)):
        if origin is not None and origin.pvc is not None and origin.pvc.size is not None:
            reason = "would create an empty PVC; set claimName to the one with the data"
            yield Problem(("bootstrap", key, "pvc", "size"), origin.pvc.size, reason)
    annotations = (own.service_account_annotations if own else None) or {}
    for key, value in (bootstrap.service_account_annotations or {}).items():
        if annotations.get(key, value) != value:
            reason = (
                "differs from backup.serviceAccountAnnotations, but all Jobs share one ServiceAccount; use one "
                "identity for both locations, or credentialsSecret for one of them"
            )
            yield Problem(("bootstrap", "serviceAccountAnnotations", key), value, reason)
    if in_place is not None and source is not None and source.follow:
        yield Problem(("bootstrap", "inPlace"), in_place, "cannot be combined with source.follow")
    elif in_place is not None and in_place.backup_first and own is None:
        reason = "requires backup.destination for a backup of the current data; set backupFirst: false to take none"
        yield Problem(("bootstrap", "inPlace"), in_place, reason)
