"""The input `bootstrap` of `SlotAssignment` and `PrimaryAssignment`. It names Secrets, and contains none. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from valkeyctl.kube.records.desired_state import SourceConfig

#: Stands for the namespace, which may be an Output, in a default path. The kubelet expands it in the Job's Pod.
NAMESPACE_REFERENCE = "$(POD_NAMESPACE)"


@dataclass(frozen=True)
class SecretKeyRef:
    """A key of a Secret in the instance's namespace."""

    name: str
    key: str


@dataclass(frozen=True, kw_only=True)
class BucketAccess:
    """The settings with which the Job reads a bucket.

    Attributes:
        variables: The environment variables for `storage_from`.
        secret_variables: Further ones, whose values are in Secrets. Empty with a workload identity.
        ca_bundle: The CA bundle that verifies the endpoint, or None for the public CAs.
    """

    variables: Mapping[str, str]
    secret_variables: Mapping[str, SecretKeyRef] = field(default_factory=dict[str, SecretKeyRef])
    ca_bundle: SecretKeyRef | None = None


@dataclass(frozen=True, kw_only=True)
class BootstrapSpec:
    """The data to fill an instance with: exactly one of `backup`, `rdb` and `source` is set.

    The Job takes its settings from its template. `bucket` and `source` repeat them for the preview.

    Attributes:
        origin: A description that identifies the data, such as "the latest backup in s3://backups/prod/sessions".
        backup: The name of a backup, or "latest".
        rdb: The path of an RDB file in the storage.
        location: The URL of the storage, or "" for a source.
        bucket: The storage, or None if it is a PVC or there is none.
        token: `inPlace.token`, or "" if only an empty instance may be filled.
        backup_first: `inPlace.backupFirst`.
    """

    origin: str
    backup: str = ""
    rdb: str = ""
    source: SourceConfig | None = None
    location: str = ""
    bucket: BucketAccess | None = None
    token: str = ""
    backup_first: bool = True

    def in_namespace(self, namespace: str) -> BootstrapSpec:
        """Return a copy in which `NAMESPACE_REFERENCE` is expanded."""

        def expand(text: str) -> str:
            return text.replace(NAMESPACE_REFERENCE, namespace)

        bucket = self.bucket
        if bucket is not None:
            bucket = replace(bucket, variables={name: expand(value) for name, value in bucket.variables.items()})
        return replace(self, origin=expand(self.origin), location=expand(self.location), bucket=bucket)
