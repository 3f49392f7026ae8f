"""Backup storage: a directory on a PVC, or a path in a bucket of S3, Azure or Google Cloud that rclone accesses.

Files are streamed in both directions, so memory use does not depend on their size. Paths are relative to the storage's
location, with `/` as the separator.
"""

import errno
import json
import os
import posixpath
import re
import subprocess
import tempfile
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from hashlib import sha256
from io import BufferedReader
from pathlib import Path
from typing import IO, Protocol, cast

from valkeyctl import spawn
from valkeyctl.agent.server.datadir import AOF_DIRECTORY
from valkeyctl.backup.dumps import IMPORT_A_CLUSTER
from valkeyctl.backup.names import AZURE_KEY, GCS_KEY, KEY_ID_VARIABLE, SECRET_KEY_VARIABLE
from valkeyctl.backup.report import PermanentError, Throttle
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.wait import Poll

#: The environment variable with the location: the URL of a path in a bucket (see `SERVICES`), or a directory.
URL_VARIABLE = "STORAGE_URL"
#: The environment variable with the mount path of the PVC on which a directory is.
VOLUME_VARIABLE = "STORAGE_VOLUME"
#: The environment variable with the path of rclone. Without it, rclone is looked up on PATH.
RCLONE_VARIABLE = "STORAGE_RCLONE"
#: The environment variable with the path of the CA bundle that verifies the endpoint.
CA_FILE_VARIABLE = "STORAGE_CA_FILE"
#: The environment variable with the key of an Azure storage account.
AZURE_KEY_VARIABLE = "RCLONE_AZUREBLOB_KEY"
CHUNK_BYTES = 1 << 20
_MAX_LISTED_FILES = 10
#: In a server's data directory: the only file of an AOF before Redis 7.0, and the files to which later ones append.
_AOF_PATTERNS = ("*.aof", "*/*.incr.aof")


@dataclass(frozen=True)
class Service:
    """A kind of object storage.

    Attributes:
        backend: rclone's name for it.
        root_keys: The spec keys whose values follow `scheme` in a URL, before the path.
        credentials: Environment variable → the key in `credentialsSecret` that names its Secret key, and the default.
    """

    scheme: str
    backend: str
    root_keys: tuple[str, ...]
    credentials: Mapping[str, tuple[str, str]]


_AWS_KEYS = {KEY_ID_VARIABLE: "accessKeyIdKey", SECRET_KEY_VARIABLE: "secretAccessKeyKey"}
S3 = Service("s3://", "s3", ("bucket",), {variable: (key, variable) for variable, key in _AWS_KEYS.items()})
AZURE = Service("azure://", "azureblob", ("account", "container"), {AZURE_KEY_VARIABLE: ("key", AZURE_KEY)})
GCS = Service("gs://", "gcs", ("bucket",), {"RCLONE_GCS_SERVICE_ACCOUNT_CREDENTIALS": ("key", GCS_KEY)})
#: The services by their spec key.
SERVICES: Mapping[str, Service] = {"s3": S3, "azure": AZURE, "gcs": GCS}


class StorageError(ValkeyctlError):
    """A storage operation failed."""


class NotFoundError(StorageError, PermanentError):
    """A bucket, backup or file does not exist."""


class StorageDeniedError(StorageError, PermanentError):
    """The storage rejected the credentials, or does not permit the operation."""


class EndpointError(StorageError, PermanentError):
    """The server's protocol, certificate or region does not match the settings."""


class Storage(Protocol):
    """A tree of files. All methods raise StorageError.

    Attributes:
        location: The URL or directory, for messages.
    """

    location: str

    def files(self, directory: str = "") -> dict[str, int]:
        """Return the size in bytes of each file in `directory` and its direct subdirectories, by path relative to it.

        A missing directory is empty.
        """
        ...

    def all_files(self) -> Generator[str]:
        """Yield the path of each file in the whole bucket or volume, relative to its root. There may be millions."""
        ...

    def aof_times(self, directory: str) -> dict[str, float]:
        """Return the Unix time of the last write to each AOF file in a server's data directory, by relative path.

        The result is empty for a bucket that may not be listed, because reading one file does not require that.
        """
        ...

    def size(self, path: str) -> int:
        """Return the size of a file in bytes. Raises NotFoundError, also for a directory, whose files it names."""
        ...

    def read(self, path: str, chunk_bytes: int = CHUNK_BYTES) -> Generator[bytes]:
        """Yield the contents of a file. Raises NotFoundError if it does not exist.

        For a prefix in a bucket, rclone joins all objects. Call `size` first, unless the path is from `files`.
        """
        ...

    def prefetch(self, paths: Sequence[str]) -> dict[str, bytes]:
        """Return the contents of those small files that are faster to read together. `read` serves the others."""
        ...

    def write(self, path: str, chunks: Iterable[bytes]) -> None:
        """Create or replace a file. It is durable on return, and is discarded if `chunks` raises."""
        ...

    def delete(self, path: str) -> None:
        """Delete a file. Idempotent."""
        ...


class Meter:
    """The measurements of a file in transit: its first chunk, its size in bytes and its SHA-256 checksum."""

    def __init__(self) -> None:
        self.first_chunk = b""
        self.size = 0
        self.digest = sha256()

    def measure(self, chunks: Iterable[bytes], activity: str, report: Operation) -> Iterator[bytes]:
        """Yield the file's chunks, and report their total size as the progress of `activity`."""
        throttle = Throttle(report)
        for chunk in chunks:
            yield chunk
            self.first_chunk = self.first_chunk or chunk
            self.digest.update(chunk)
            self.size += len(chunk)
            throttle.progress(f"{activity}: {format_bytes(self.size)}")


def copy_to_file(storage: Storage, path: str, target: Path, report: Operation) -> tuple[int, str]:
    """Copy a file to the local file `target`, and return its size and its SHA-256 checksum in hexadecimal.

    Raises StorageError.
    """
    storage.size(path)
    meter = Meter()
    try:
        with closing(storage.read(path)) as chunks, target.open("wb") as file:
            file.writelines(meter.measure(chunks, f"downloading {storage.location}/{path}", report))
    except OSError as error:
        remedy = f"Provide enough ephemeral storage for {path} on the Job's Kubernetes node."
        raise StorageError(f"cannot write {target}", cause=error.strerror or str(error), remedy=remedy) from error
    return meter.size, meter.digest.hexdigest()


def _require_no_files(storage: Storage, path: str) -> None:
    """Raise NotFoundError if there are files below `path`."""
    if files := sorted(storage.files(path)):
        raise NotFoundError(
            f"{storage.location}/{path} is a directory, not a file",
            cause=f"it has {join_names(files, _MAX_LISTED_FILES)}",
            remedy=f"Name one file, or use `bootstrap.backup` for a backup with a manifest. {IMPORT_A_CLUSTER}",
        )


def service_of(url: str) -> Service | None:
    """Return the service that a URL belongs to, or None for a directory."""
    return next((service for service in SERVICES.values() if url.startswith(service.scheme)), None)


def storage_from(variables: Mapping[str, str]) -> Storage:
    """Return the storage that the environment variables describe. Raises PermanentError if they describe none."""
    url = variables.get(URL_VARIABLE, "")
    if not url:
        raise PermanentError(f"the environment variable {URL_VARIABLE} is missing")
    if service := service_of(url):
        return BucketStorage(service, url, variables)
    return DirectoryStorage(Path(url), volume=Path(variables.get(VOLUME_VARIABLE, url)))


#: Bytes after which a file is flushed to disk. Unwritten pages count toward the container's memory limit.
_FLUSH_BYTES = 64 << 20
#: The suffix of a file until it is complete.
PARTIAL_SUFFIX = ".partial"


class DirectoryStorage:
    """A directory, which is created on the first write. See `Storage` for the methods."""

    def __init__(self, root: Path, *, volume: Path | None = None) -> None:
        """`volume` is the mount path of the volume that has the directory `root`. It defaults to `root`."""
        self._root = root
        self._volume = volume or root
        self.location = str(root)

    def files(self, directory: str = "") -> dict[str, int]:
        parent = self._root / directory
        sizes = dict[str, int]()
        with self._translating("list", directory), suppress(FileNotFoundError):
            for entry in parent.iterdir():
                # `lost+found` is not readable, and another Job may be deleting an expired backup.
                with suppress(PermissionError, FileNotFoundError):
                    children = entry.iterdir() if entry.is_dir() else [entry]
                    for file in filter(Path.is_file, children):
                        sizes[file.relative_to(parent).as_posix()] = file.stat().st_size
        return sizes

    def all_files(self) -> Generator[str]:
        for directory, _, names in os.walk(self._volume):
            for name in names:
                yield Path(directory, name).relative_to(self._volume).as_posix()

    def aof_times(self, directory: str) -> dict[str, float]:
        parent = self._root / directory
        self.files(posixpath.join(directory, AOF_DIRECTORY))  # Unlike `glob`, this fails if it is not readable.
        with self._translating("list", directory):
            files = (file for pattern in _AOF_PATTERNS for file in parent.glob(pattern))
            return {file.relative_to(parent).as_posix(): file.stat().st_mtime for file in files}

    def size(self, path: str) -> int:
        if os.path.isdir(self._root / path):  # noqa: PTH112 - `Path.is_dir` raises PermissionError
            _require_no_files(self, path)
        with self._translating("read", path), (self._root / path).open("rb") as file:
            return os.fstat(file.fileno()).st_size

    def read(self, path: str, chunk_bytes: int = CHUNK_BYTES) -> Generator[bytes]:
        with self._translating("read", path), (self._root / path).open("rb") as file:
            while chunk := file.read(chunk_bytes):
                yield chunk

    def prefetch(self, paths: Sequence[str]) -> dict[str, bytes]:  # noqa: ARG002 - a read costs no process
        return {}

    def write(self, path: str, chunks: Iterable[bytes]) -> None:
        target = self._root / path
        partial = target.with_name(target.name + PARTIAL_SUFFIX)
        try:
            with self._translating("write", path):
                target.parent.mkdir(parents=True, exist_ok=True)
                with partial.open("wb") as file:
                    for chunk in chunks:
                        file.write(chunk)
                        if file.tell() % _FLUSH_BYTES < len(chunk):
                            os.fsync(file.fileno())
                    file.flush()
                    os.fsync(file.fileno())
                partial.replace(target)
                for directory in (target.parent, self._root):
                    _sync_directory(directory)
        finally:
            with suppress(StorageError):
                self.delete(path + PARTIAL_SUFFIX)

    def delete(self, path: str) -> None:
        file = self._root / path
        with self._translating("delete", path):
            file.unlink(missing_ok=True)
        if file.parent != self._root:
            with suppress(OSError):  # It has further files.
                file.parent.rmdir()

    @contextmanager
    def _translating(self, action: str, path: str) -> Generator[None]:
        try:
            yield
        except OSError as error:
            kind, remedy = _FILE_ERRORS.get(error.errno or 0, (StorageError, "Check the state of the volume."))
            cause = error.strerror or str(error)
            raise kind(f"cannot {action} {self._root / path}", cause=cause, remedy=remedy) from error


_FILE_ERRORS: Mapping[int, tuple[type[StorageError], str]] = {
    **dict.fromkeys((errno.ENOENT, errno.EISDIR, errno.ENOTDIR), (NotFoundError, "Check the claim and the path.")),
    **dict.fromkeys(
        (errno.EACCES, errno.EPERM, errno.EROFS),
        (StorageDeniedError, "Give the Pods' user or `fsGroup` access to the volume."),
    ),
    **dict.fromkeys(
        (errno.ENOSPC, errno.EDQUOT),
        (StorageError, "Enlarge the PVC, or run `valkeyctl backup delete`. It must hold one backup more than is kept."),
    ),
}


def _sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        with suppress(OSError):  # Some network file systems do not support it.
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


_RCLONE_SETTINGS = {
    "RCLONE_CONFIG": os.devnull,
    "RCLONE_USE_JSON_LOG": "true",
    # A stream cannot be sent again as a whole. rclone retries each request instead.
    "RCLONE_RETRIES": "1",
    "RCLONE_LOW_LEVEL_RETRIES": "5",
    "RCLONE_CONTIMEOUT": "15s",
    "RCLONE_S3_PROVIDER": "Other",
    # The AWS credential chain: the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a workload identity.
    "RCLONE_S3_ENV_AUTH": "true",
    # Otherwise rclone creates a bucket whose name is misspelled, and needs the permission for that.
    "RCLONE_S3_NO_CHECK_BUCKET": "true",
    # An upload buffers `concurrency` chunks. It can have 10,000 chunks, which limits a file to 156 GiB.
    "RCLONE_S3_CHUNK_SIZE": "16Mi",
    "RCLONE_S3_UPLOAD_CONCURRENCY": "4",
    "RCLONE_AZUREBLOB_NO_CHECK_CONTAINER": "true",
    "RCLONE_AZUREBLOB_CHUNK_SIZE": "16Mi",
    "RCLONE_AZUREBLOB_UPLOAD_CONCURRENCY": "4",
    # Google's default credentials, such as a workload identity. A service account key takes precedence.
    "RCLONE_GCS_ENV_AUTH": "true",
    "RCLONE_GCS_NO_CHECK_BUCKET": "true",
    # Otherwise rclone sets an ACL on each object, which a bucket with uniform access rejects.
    "RCLONE_GCS_BUCKET_POLICY_ONLY": "true",
}
#: With SSE-KMS, which can be a bucket's default, an ETag is no MD5 digest, and rclone would take every upload for
#: corrupt. It still sends `Content-MD5` with each request, so the server verifies the data.
_S3_SETTINGS = {"RCLONE_SIZE_ONLY": "true", "RCLONE_S3_USE_MULTIPART_ETAG": "false"}
#: Seconds for which a first request is repeated. A new Pod's NetworkPolicy may take a moment to apply.
RESPONSE_RETRY_S = 10.0
#: With the settings for transfers, rclone retries for minutes before it reports a cause.
_PROBE_SETTINGS = {"RCLONE_LOW_LEVEL_RETRIES": "1", "RCLONE_CONTIMEOUT": "8s", "RCLONE_TIMEOUT": "8s"}
#: Skips the test whether a path in S3 is a file. If that test fails, rclone 1.76 tries again, and then assumes a file.
_AS_DIRECTORY = "--s3-no-head-object"
_PREFETCH_FLAGS = (
    *("--files-from-raw=-", "--max-depth=2", "--transfers=8"),
    "--ignore-checksum",  # As for `cat`. With SSE-KMS, an ETag is none.
    *("--max-transfer=8M", "--cutoff-mode=cautious"),  # A Job's temporary volume has 16 MiB.
)
#: Mistakes in the settings, by their text in Go's or the server's error, because rclone has no codes for them.
_MISTAKES: Mapping[str, tuple[type[StorageError], str]] = {
    "HTTP response to HTTPS client": (EndpointError, "The server has no TLS. Use http:// in `endpoint`."),
    "x509: ": (EndpointError, "Set `caSecret` to the server's CA, and use a name from its certificate in `endpoint`."),
    "StatusCode: 301|AuthorizationHeaderMalformed": (EndpointError, "Set `region` to the region of the bucket."),
    "api error BadRequest|StatusCode: 400, .*deserialization failed": (
        StorageError,
        "Use https:// in `endpoint` if the server has TLS, and check `region`.",
    ),
    "get credentials|DefaultAzureCredential|default credentials|computeMetadata|oauth2: ": (
        StorageError,
        "Set `credentialsSecret`, or check the workload identity of the Jobs.",
    ),
    "decode account key|InvalidAuthenticationInfo|processing credentials": (
        StorageDeniedError,
        "Correct the key in `credentialsSecret`.",
    ),
}
#: The parts of rclone's messages that only hide the cause.
_NOISE = re.compile(
    r"^.*?operation error S3: |exceeded maximum number of attempts, \d+, |https response error StatusCode: 0, "
    r"|(RequestID|HostID): , |^Failed to create file system for \S+ | -{80}| <\?xml.*"
)
_NOT_FOUND_EXIT_CODES = (3, 4)
#: The HTTP status of a failed request, as the SDKs format it. rclone has no exit code for a denied request.
_HTTP_STATUS = re.compile(r"(?:StatusCode:|RESPONSE|googleapi: Error|HTTP response code) (\d{3})")
_DENIED_STATUSES = ("401", "403")
_MAX_CAUSE_LENGTH = 1000
_ABORT_TIMEOUT_S = 5.0


class BucketStorage:
    """A path in a bucket. Each operation runs one rclone process. See `Storage` for the methods.

    Source: the pages `s3`, `azureblob`, `googlecloudstorage` and `docs/#exit-code` of https://rclone.org.
    """

    def __init__(self, service: Service, url: str, variables: Mapping[str, str]) -> None:
        """`url` has the scheme of `service`. `variables` is rclone's environment, with the endpoint and credentials."""
        self._service = service
        self.location = url.rstrip("/")
        self._root = self.location.removeprefix(service.scheme)
        self._rclone = variables.get(RCLONE_VARIABLE) or "rclone"
        ca_file = variables.get(CA_FILE_VARIABLE)
        self._environment = {**_RCLONE_SETTINGS, **({"RCLONE_CA_CERT": ca_file} if ca_file else {}), **variables}
        if service is S3:
            self._environment = _S3_SETTINGS | self._environment
        if service is AZURE:
            self._environment["RCLONE_AZUREBLOB_ACCOUNT"], _, self._root = self._root.partition("/")
            # Azure's default credentials, such as a workload identity, would take precedence over the key.
            self._environment["RCLONE_AZUREBLOB_ENV_AUTH"] = str(AZURE_KEY_VARIABLE not in variables).lower()

    def await_response(self) -> None:
        """Wait until the server responds to a request. Raises StorageError with the cause within about 20 seconds.

        A refusal counts as a response, because reading one file does not require the permission to list.
        """
        probe = BucketStorage(self._service, self.location, self._environment | _PROBE_SETTINGS)
        failures: list[StorageError] = []
        for _ in Poll(self.location, RESPONSE_RETRY_S, 1.0):
            try:
                with suppress(NotFoundError, StorageDeniedError):
                    probe._run("reach", "", "lsf", "--dirs-only", _AS_DIRECTORY)
            except EndpointError:
                raise
            except StorageError as error:
                failures.append(error)
            else:
                return
        raise failures[-1]

    def files(self, directory: str = "") -> dict[str, int]:
        flags = ("--recursive", "--max-depth=2", "--files-only", "--no-modtime", "--no-mimetype")
        listing = self._run("list", directory, "lsjson", _AS_DIRECTORY, *flags)
        return {entry["Path"]: int(entry["Size"]) for entry in json.loads(listing)}

    def all_files(self) -> Generator[str]:
        parts = self.location.removeprefix(self._service.scheme).split("/")
        url = self._service.scheme + "/".join(parts[: len(self._service.root_keys)])
        bucket = BucketStorage(self._service, url, self._environment)
        with bucket._start("list", "", "lsf", "--recursive", "--files-only") as output:
            for line in output:
                yield line.decode(errors="replace").removesuffix("\n")

    def aof_times(self, directory: str) -> dict[str, float]:
        flags = ("--recursive", "--max-depth=2", "--files-only", "--no-mimetype")
        filters = (f"--include=/{pattern}" for pattern in _AOF_PATTERNS)
        try:
            listing = self._run("list", directory, "lsjson", _AS_DIRECTORY, *flags, *filters)
        except StorageDeniedError:
            return {}
        return {entry["Path"]: datetime.fromisoformat(entry["ModTime"]).timestamp() for entry in json.loads(listing)}

    def size(self, path: str) -> int:
        entry = json.loads(self._run("read", path, "lsjson", "--stat", "--no-modtime", "--no-mimetype"))
        # A bucket has no directories, so rclone takes any path that is not an object for an empty one.
        if not entry or entry["IsDir"]:
            _require_no_files(self, path)
            raise NotFoundError(
                f"cannot read {self.location}/{path}", cause="the object does not exist", remedy="Check the path."
            )
        return int(entry["Size"])

    def read(self, path: str, chunk_bytes: int = CHUNK_BYTES) -> Generator[bytes]:
        with self._start("read", path, "cat") as output:
            is_empty = not output.peek()
            while chunk := output.read(chunk_bytes):
                yield chunk
        if is_empty:
            self.size(path)  # `rclone cat` succeeds for a missing object.

    def prefetch(self, paths: Sequence[str]) -> dict[str, bytes]:
        with tempfile.TemporaryDirectory() as folder:
            names = ["\n".join(paths).encode()]
            # `read` reports the cause for each file that is missing afterward.
            with (
                suppress(StorageError),
                self._start("read", "", "copy", _AS_DIRECTORY, *_PREFETCH_FLAGS, sent=names, target=folder) as output,
            ):
                output.read()
            copies = {file.relative_to(folder).as_posix(): file for file in Path(folder).rglob("*") if file.is_file()}
            return {path: copies[path].read_bytes() for path in paths if path in copies}

    def write(self, path: str, chunks: Iterable[bytes]) -> None:
        self._run("write", path, "rcat", sent=chunks)

    def delete(self, path: str) -> None:
        with suppress(NotFoundError):
            self._run("delete", path, "deletefile")

    def _run(self, action: str, path: str, *command: str, sent: Iterable[bytes] = ()) -> bytes:
        with self._start(action, path, *command, sent=sent) as output:
            return output.read()

    @contextmanager
    def _start(
        self, action: str, path: str, *command: str, sent: Iterable[bytes] = (), target: str = ""
    ) -> Generator[BufferedReader]:
        """Run an rclone command on `path` with the input `sent`, and yield its output, which the block must exhaust.

        `target` is the local destination of a copy. Raises StorageError unless the command succeeds.
        Stops it if `sent` or the block raises.
        """
        what = f"cannot {action} {self.location}/{path}".rstrip("/")
        arguments = [self._rclone, *command, f":{self._service.backend}:{self._root}/{path}".rstrip("/")]
        if target:
            arguments.append(target)
        with tempfile.TemporaryFile() as log:
            try:
                process = spawn.start(arguments, self._environment, stdin=subprocess.PIPE, stderr=log)
            except OSError as error:
                raise StorageError(what, cause=f"cannot run {self._rclone}: {error.strerror}") from error
            try:
                is_sent = _send(cast("IO[bytes]", process.stdin), sent)
                yield cast("BufferedReader", process.stdout)
                if process.wait() or not is_sent:
                    raise _rclone_error(what, process.returncode, log)
            finally:
                # Stop rclone before closing its input, which would mark the end of a complete file. On SIGTERM, it
                # aborts its multipart upload.
                process.terminate()
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_ABORT_TIMEOUT_S)
                process.kill()
                with suppress(BrokenPipeError), process:  # Closes the pipes and waits.
                    pass


def _send(pipe: IO[bytes], chunks: Iterable[bytes]) -> bool:
    """Write `chunks` to rclone, and then close its input. Returns False if rclone exits before the last one."""
    for chunk in chunks:
        try:
            pipe.write(chunk)
        except BrokenPipeError:
            return False
    with suppress(BrokenPipeError):
        pipe.close()
    return True


def _rclone_error(what: str, code: int, log: IO[bytes]) -> StorageError:
    cause = _last_message(log) or f"rclone exited with code {code}"
    statuses = _HTTP_STATUS.findall(cause)
    kind = StorageError
    remedy = "Check `endpoint`, `region`, `caSecret` and the credentials, and the network path."
    if code in _NOT_FOUND_EXIT_CODES or "404" in statuses:
        kind = NotFoundError
        remedy = "Check `path` and `endpoint`. The container or bucket must exist."
    elif any(status in _DENIED_STATUSES for status in statuses):
        kind = StorageDeniedError
        remedy = "Check `credentialsSecret` or the workload identity, and its permissions on the bucket."
    else:
        kind, remedy = next((known for text, known in _MISTAKES.items() if re.search(text, cause)), (kind, remedy))
    return kind(what, cause=_NOISE.sub("", cause)[:_MAX_CAUSE_LENGTH], remedy=remedy)


def _last_message(log: IO[bytes]) -> str:
    log.seek(0)
    line = log.read().decode(errors="replace").strip().rpartition("\n")[2]
    try:
        return " ".join(json.loads(line)["msg"].split())
    except ValueError, KeyError, TypeError:
        return line
