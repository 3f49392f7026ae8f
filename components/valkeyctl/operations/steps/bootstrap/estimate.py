"""The size of a bootstrap's origin, read from the deployer's machine. Read-only, and without a Pod.

Only metadata is read: a backup's manifest, the header of an RDB file, or `INFO` of a running source. The deployer may
lack the network path or the identity that the Job has, so a failure here does not mean that the Job will fail.
"""

import os
import shutil
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from valkeyctl.agent.server.rdb import RDB_HEADER_BYTES, parse_rdb_header
from valkeyctl.agent.source.connection import read_password, tls_context
from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.dumps import written_at
from valkeyctl.backup.follow.rules import command_calls
from valkeyctl.backup.follow.shard import track
from valkeyctl.backup.manifest import Creator
from valkeyctl.backup.restore.source import Source
from valkeyctl.backup.selection import find_backup
from valkeyctl.backup.storage import CA_FILE_VARIABLE, Storage, storage_from
from valkeyctl.dataplane.connection.pool import fan_out
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.desired_state import SourceConfig
from valkeyctl.kube.secrets import read_keys
from valkeyctl.operations.inputs.props import BootstrapSpec, BucketAccess, SecretKeyRef
from valkeyctl.operations.steps.bootstrap.forward import Forwarder

#: Seconds that a preview waits for the origin.
TIMEOUT_S = 15.0
#: Fail fast, so that the preview can report the cause within `TIMEOUT_S`.
_RCLONE_SETTINGS = {"RCLONE_CONTIMEOUT": "5s", "RCLONE_TIMEOUT": "5s", "RCLONE_LOW_LEVEL_RETRIES": "1"}


class NotReadableError(ValkeyctlError):
    """The origin cannot be read from this machine, although nothing is wrong with it."""


@dataclass(frozen=True)
class Estimate:
    """The contents of an origin. `dataset` is None if the memory that they need is unknown.

    Attributes:
        calls: For a source without cluster mode, the number of calls of each command.
    """

    summary: str
    dataset: Dataset | None
    warnings: tuple[str, ...] = ()
    calls: Mapping[str, int] | None = None


def estimate(api: Api, spec: BootstrapSpec, creator: Creator) -> Estimate:
    """Read the size of the origin within `TIMEOUT_S`. Raises NotReadableError, or the ValkeyctlError of the attempt."""
    with ExitStack() as cleanup:
        forwarder = Forwarder(api, creator.namespace, cleanup)

        def attempt(_: None) -> Estimate | ValkeyctlError:
            try:
                return _read(spec, forwarder, creator)
            except ValkeyctlError as error:
                failure = forwarder.failure
                return NotReadableError("the port-forward failed", cause=failure) if failure else error

        late = NotReadableError(f"it did not respond within {TIMEOUT_S:g} s")
        result = fan_out((None,), attempt, max_parallel=1, timeout_s=TIMEOUT_S, on_timeout=lambda _: late)[None]
    if isinstance(result, ValkeyctlError):
        raise result
    return result


def _read(spec: BootstrapSpec, forwarder: Forwarder, creator: Creator) -> Estimate:
    if spec.source is not None:
        # The same update may upgrade an instance of this stack, and so give it the ACL rules for tracking.
        return _estimate_source(_source(spec.source, forwarder), must_track=spec.follow and not spec.source_instance)
    if spec.bucket is None:
        raise NotReadableError("only a Pod can read a PVC")
    storage = open_bucket(spec.bucket, forwarder, _RCLONE_SETTINGS)
    if spec.rdb:
        return _estimate_rdb(storage, spec.rdb)
    warnings: list[str] = []
    manifest = find_backup(storage, spec.backup, creator=creator, any_instance=spec.any_instance, warn=warnings.append)
    dataset = Dataset.from_manifest(manifest)
    summary = f"{manifest.name} of {manifest.creator}, taken at {manifest.started_at}, {dataset.describe()}"
    return Estimate(summary, dataset, tuple(warnings))


def _estimate_source(source: Source, *, must_track: bool) -> Estimate:
    """Raises TrackingDeniedError if the source `must_track` its changes, and does not."""
    with source.open() as contents, source.connect(source.address) as server:
        is_cluster = server.info().get("cluster_enabled") == "1"
        calls = None if is_cluster else command_calls(parse_info(server.call(("INFO", "commandstats"))))
    if must_track:
        with track(source, *next(iter(source.discover().items()))):
            pass
    return Estimate(contents.dataset.describe(), contents.dataset, calls=calls)


def _source(source: SourceConfig, forwarder: Forwarder) -> Source:
    api = forwarder.api
    namespace = forwarder.namespace

    def route(address: Address) -> Address:
        routed = forwarder.route(address)
        is_short_name = "." not in address.host and ":" not in address.host
        # Here, such as in a CI Pod of another namespace, the name could lead the password to another server.
        if routed == address and is_short_name:
            raise NotReadableError(f"found no ready Pod of Service {namespace}/{address.host}")
        return routed

    return Source(
        address=source.address,
        user=source.username or "",
        password=read_password(api, namespace, source).encode() or None,
        tls=tls_context(api, namespace, source),
        server_name=source.server_name or "",
        route=route,
    )


def open_bucket(bucket: BucketAccess, forwarder: Forwarder | None, settings: Mapping[str, str]) -> Storage:
    """Return a bucket for use on this machine, with additional rclone `settings`. Raises NotReadableError or KubeError.

    Without `forwarder`, no Secret is read and no port is forwarded.
    """
    if shutil.which("rclone") is None:
        raise NotReadableError("rclone is not on PATH", remedy="Install it: https://rclone.org/install/.")
    # Without a Secret, the deployer's cloud credentials replace the Job's workload identity.
    ignored = ("RCLONE_", "STORAGE_", *(("AWS_",) if forwarder and bucket.secret_variables else ()))
    variables = {
        **{name: value for name, value in os.environ.items() if not name.startswith(ignored)},
        **settings,
        **bucket.variables,
    }
    variables[CA_FILE_VARIABLE] = variables.pop("AWS_CA_BUNDLE", "")
    if forwarder is None:
        return storage_from(variables)
    variables |= {name: _secret(forwarder, reference) for name, reference in bucket.secret_variables.items()}
    if bucket.ca_bundle is not None:
        ca_file = Path(forwarder.cleanup.enter_context(tempfile.TemporaryDirectory()), "ca.crt")
        ca_file.write_text(_secret(forwarder, bucket.ca_bundle))
        variables[CA_FILE_VARIABLE] = str(ca_file)
    for name, value in bucket.variables.items():
        if name.endswith("_ENDPOINT"):
            variables |= _routing_variables(forwarder, name, value)
    return storage_from(variables)


def _routing_variables(forwarder: Forwarder, name: str, endpoint: str) -> dict[str, str]:
    """Return the variables that lead rclone through a port-forward if `endpoint`, in variable `name`, is a Service."""
    url = urlsplit(endpoint)
    is_https = url.scheme == "https"
    default_port = 443 if is_https else 80
    address = Address(url.hostname or "", url.port or default_port)
    local = forwarder.route(address, as_proxy=is_https)
    if local == address:
        return {}
    if is_https:
        return {"HTTPS_PROXY": f"http://{local}", "NO_PROXY": "", "no_proxy": ""}
    return {name: url._replace(netloc=str(local)).geturl()}


def _secret(forwarder: Forwarder, reference: SecretKeyRef) -> str:
    return read_keys(forwarder.api, forwarder.namespace, reference.name, (reference.key,), "bootstrap")[0]


def _estimate_rdb(storage: Storage, path: str) -> Estimate:
    """Return the file's size and time, and the memory that its server used. The header has no key count."""
    summary = f"a file of {format_bytes(storage.size(path))}"
    with closing(storage.read(path, RDB_HEADER_BYTES)) as chunks:
        start = next(chunks, b"")
    if time := written_at(start):
        summary += f", written at {time}"
    if (used := parse_rdb_header(start).used_memory) is None:
        return Estimate(summary, None)
    dataset = Dataset(server="", shards=1, databases={}, memory_bytes=used)
    return Estimate(f"{summary}, from a server that used {format_bytes(used)}", dataset)
