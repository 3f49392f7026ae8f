"""`backup list` and `backup verify` without an instance: the destination is read from this machine instead of a Job."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import yaml

from valkeyctl.backup.manifest import Creator, download, read_listing
from valkeyctl.backup.scratch import CONFIG_FILE, Scratch, server_config
from valkeyctl.backup.selection import find_backup
from valkeyctl.backup.storage import S3, SERVICES, URL_VARIABLE, DirectoryStorage, Storage, service_of
from valkeyctl.backup.verify import verify_backup
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import DEFAULT_NAMESPACE
from valkeyctl.dataplane.operation import Operation
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.errors import KubeError, SecretMissingError
from valkeyctl.operations.inputs.buckets import bucket_access, server_variables
from valkeyctl.operations.inputs.props import BucketAccess
from valkeyctl.operations.steps.bootstrap.estimate import open_bucket
from valkeyctl.operations.steps.bootstrap.forward import Forwarder


@dataclass(frozen=True)
class ConfiguredInstance:
    """An instance in a stack's config file. The file is not validated, so that it can come from any release."""

    file: Path
    name: str
    config: Mapping[str, Any]

    @classmethod
    def read(cls, file: Path, name: str) -> ConfiguredInstance:
        """Read the file. Raises ValkeyctlError."""
        try:
            return cls(file, name, _lookup(yaml.safe_load(file.read_bytes()), ("config",), {}))
        except (OSError, yaml.YAMLError) as error:
            cause = error.strerror if isinstance(error, OSError) else "it is not valid YAML"
            raise ValkeyctlError(f"cannot read {file}", cause=str(cause), remedy="Check `--config-file`.") from error

    @property
    def namespace(self) -> str:
        """The namespace of the stack."""
        return str(_lookup(self.config, ("valkey:kubernetes", "namespace")) or DEFAULT_NAMESPACE)

    @property
    def creator(self) -> Creator:
        """The identity of the instance. The file names neither the organization nor the project, so it has no owner."""
        return Creator(self.namespace, self.name)

    @property
    def context(self) -> str | None:
        """The kubeconfig context of the stack."""
        return _lookup(self.config, ("valkey:kubernetes", "context"))

    @property
    def is_declared(self) -> bool:
        """Whether the file declares the instance."""
        return _lookup(self.config, ("valkey:instances", self.name)) is not None

    def bucket(self) -> BucketAccess:
        """Return the bucket in `backup.destination`, with the defaults of the spec. Raises ValkeyctlError."""
        for kind, service in SERVICES.items():
            if self.is_declared and all(self._setting(kind, key) for key in service.root_keys):
                keys = (*service.root_keys, "path", "endpoint", "region", "provider")
                spec: dict[str, Any] = {key: self._setting(kind, key) for key in keys}
                for secret in ("credentialsSecret", "caSecret"):
                    if self._setting(kind, secret, "name"):
                        fields = ("name", "key", *(key for key, _ in service.credentials.values()))
                        spec[secret] = {field: self._setting(kind, secret, field) for field in fields}
                return bucket_access(service, spec, self.namespace, self.name)
        raise ValkeyctlError(
            f"{self.file} has no instance {self.name} with a bucket in `backup.destination`",
            remedy="For a PVC, mount its volume and pass the directory as `--destination`, or follow "
            "docs/how-to/restore.md#recover-a-lost-namespace.",
        )

    def _setting(self, *keys: str) -> str | None:
        path = ("backup", "destination", *keys)
        default = _lookup(self.config, ("valkey:defaults", *path))
        value = _lookup(self.config, ("valkey:instances", self.name, *path), default)
        if isinstance(value, dict):
            raise ValkeyctlError(f"`{'.'.join(path)}` in {self.file} is encrypted", remedy="Pass `--destination`.")
        return None if value is None else str(value)


def _lookup(value: Any, path: tuple[str, ...], default: Any = None) -> Any:
    """Return the value at `path`, `default` if a key is missing, or None if a `null` on the path removes it."""
    for key in path:
        if not isinstance(value, dict):
            return None
        if key not in value:
            return default
        value = cast("Any", value[key])
    return value


def find_in_stacks(name: str, namespace: str | None) -> list[ConfiguredInstance]:
    """Return the instances with this name in the stacks of the working directory. Raises ValkeyctlError."""
    instances = (ConfiguredInstance.read(file, name) for file in sorted(Path("stacks").glob("Pulumi.*.yaml")))
    return [instance for instance in instances if instance.is_declared and namespace in (None, instance.namespace)]


def open_configured(
    instance: ConfiguredInstance, kubeconfig: str | None, context: str | None, cleanup: ExitStack, output: Operation
) -> Storage:
    """Return the instance's bucket, until `cleanup` ends. Raises ValkeyctlError.

    It uses as much of Kubernetes as is left: the Secrets, and a port-forward to an endpoint that is a Service.
    """
    bucket = instance.bucket()
    try:
        forwarder = Forwarder(connect(kubeconfig, context or instance.context), instance.namespace, cleanup)
        try:
            return open_bucket(bucket, forwarder, {})
        except SecretMissingError:
            output.progress("the bucket's Secret is missing; using the credentials of this machine")
            return open_bucket(BucketAccess(variables=bucket.variables), forwarder, {})
    except KubeError as error:
        output.progress(f"{error.what}; using the credentials of this machine")
        return open_bucket(bucket, None, {})


def open_destination(url: str) -> Storage:
    """Return a directory, or a bucket with the credentials of this machine. Raises ValkeyctlError."""
    if service := service_of(url):
        aws = {"endpoint": os.environ.get("AWS_ENDPOINT_URL"), "region": os.environ.get("AWS_REGION")}
        server = server_variables(service, aws if service is S3 else {})
        return open_bucket(BucketAccess(variables={URL_VARIABLE: url, **server}), None, {})
    if not Path(url).is_dir():
        remedy = (
            "Pass s3://<bucket>/<path>, azure://<account>/<container>/<path>, gs://<bucket>/<path>, or a directory."
        )
        raise ValkeyctlError(f"{url} is not a directory", remedy=remedy)
    return DirectoryStorage(Path(url))


@dataclass(frozen=True)
class LocalBackups:
    """The read-only operations of `Backups`, with the same results. They raise StorageError or PermanentError.

    Attributes:
        creator: The instance whose latest backup is verified, or None if the user has named only the location.
    """

    storage: Storage
    operation: Operation
    creator: Creator | None = None

    def list(self) -> Mapping[str, Any]:
        """Return the `Listing.summary` of the storage."""
        return read_listing(self.storage, self.operation.warn).summary()

    def verify(self, name: str) -> Mapping[str, Any]:
        """Check a backup's checksums and, if `valkey-server` is on PATH, load its files. Otherwise `keys` is None."""
        report = self.operation
        manifest = find_backup(self.storage, name, creator=self.creator, is_drill=True, warn=report.warn)
        if manifest.shrunk_from:
            report.warn(f"backup {manifest.name} is far smaller than {', '.join(manifest.shrunk_from)}")
        with tempfile.TemporaryDirectory() as directory:
            if server := shutil.which("valkey-server"):
                config = Path(directory, CONFIG_FILE)
                config.write_text(server_config({}, (), directory))
                with subprocess.Popen([server, config], stdout=subprocess.DEVNULL) as process:
                    try:
                        return verify_backup(self.storage, manifest, Scratch(Path(directory), report))
                    finally:
                        process.kill()
            for shard in manifest.shards:
                report.progress(f"checking {manifest.path_of(shard)}")
                download(self.storage, manifest, shard, Path(directory, "shard.rdb"))
        return {"backup": manifest.name, "creator": manifest.creator, "keys": None, "shards": []}
