"""`valkeyctl report`: an archive with an instance's status, Kubernetes objects, logs and server statistics.

The archive has no Secrets and no data. It contains only the output of commands that return no key names, and omits the
literal environment variables of containers. As a second defense, the content of every Secret that the Pods use is
replaced wherever it occurs.
"""

import base64
import io
import json
import tarfile
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, cast

import yaml

from valkeyctl.cli.collect import overview
from valkeyctl.cli.logs import InstanceLogs, instance_selector
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.tables import as_json
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import CLUSTER
from valkeyctl.version import VERSION

REDACTED = "[redacted]"
#: The number of lines that the archive keeps of each log.
LOG_LINES = 5000
#: Shorter lines of a Secret are not replaced, because they would match ordinary words and numbers.
_MIN_SECRET_LENGTH = 6
_COLLECTIONS = (
    ("v1", "pods"),
    ("apps/v1", "statefulsets"),
    ("apps/v1", "deployments"),
    ("v1", "services"),
    ("discovery.k8s.io/v1", "endpointslices"),
    ("v1", "configmaps"),
    ("v1", "persistentvolumeclaims"),
    ("coordination.k8s.io/v1", "leases"),
    ("policy/v1", "poddisruptionbudgets"),
    ("networking.k8s.io/v1", "networkpolicies"),
    ("rbac.authorization.k8s.io/v1", "roles"),
)
#: Fields that only add bulk: field ownership, a second copy of the object, and the agent's code.
_OMITTED_FIELDS = ("managedFields", "kubectl.kubernetes.io/last-applied-configuration", "binaryData")


class Report:
    """The files of a report. A part that cannot be collected is listed in `problems`, and does not stop the others."""

    def __init__(self, found: FoundInstance, transport: str) -> None:
        self._api = found.api
        self._found = found
        self._transport = transport
        self._files = {"valkeyctl-version.txt": f"{VERSION}\n"}
        self._secrets: set[str] = set()
        self.problems: list[str] = []

    def collect(self) -> None:
        """Read everything from Kubernetes and the servers. Changes nothing."""
        for part in (self._objects, self._status, self._logs, self._servers):
            try:
                part()
            except ValkeyctlError as error:
                self.problems.append(error.problem)

    def write(self, path: Path) -> None:
        """Write a gzipped tar archive. Raises FileExistsError instead of overwriting a file, or another OSError."""
        files = {**self._files, **({"problems.txt": "\n".join(self.problems)} if self.problems else {})}
        with tarfile.open(path, "x:gz") as archive:
            for name, text in sorted(files.items()):
                content = redact(text, self._secrets).encode()
                entry = tarfile.TarInfo(f"{self._found.instance}-report/{name}")
                entry.size = len(content)
                entry.mtime = int(time.time())
                archive.addfile(entry, io.BytesIO(content))

    def _objects(self) -> None:
        query = {"labelSelector": instance_selector(self._found.instance)}
        objects = {plural: self._list(version, plural, query) for version, plural in _COLLECTIONS}
        names = {item["metadata"]["name"] for items in objects.values() for item in items}
        objects["events"] = [
            event for event in self._list("v1", "events") if event["involvedObject"].get("name") in names
        ]
        for plural, items in objects.items():
            if items:
                self._files[f"objects/{plural}.yaml"] = yaml.safe_dump_all(sanitized(items), width=float("inf"))
        self._read_secrets(secret_names(objects))
        self._files["version.json"] = json.dumps(self._api.get("/version"), indent=2)

    def _list(self, version: str, plural: str, query: Mapping[str, str] | None = None) -> list[Object]:
        try:
            return self._api.items(path_of(version, plural, self._found.namespace), query)
        except KubeError as error:
            self.problems.append(error.problem)
            return []

    def _read_secrets(self, names: Iterable[str]) -> None:
        for name in sorted(set(names)):
            try:
                secret = self._api.find(path_of("v1", "secrets", self._found.namespace, name)) or {}
            except KubeError as error:
                self.problems.append(f"the archive was not searched for the content of Secret {name}: {error.cause}")
                continue
            for value in secret.get("data", {}).values():
                self._secrets.update(base64.b64decode(value).decode(errors="replace").splitlines())

    def _status(self) -> None:
        self._files["status.json"] = json.dumps(as_json(overview(self._found, self._transport)), indent=2)

    def _logs(self) -> None:
        logs = InstanceLogs(self._api, self._found.namespace, self._found.instance)
        for container, status in logs.containers().items():
            runs = {"log": "false", **({"previous.log": "true"} if status.get("restartCount") else {})}
            for suffix, previous in runs.items():
                lines = logs.read(container, {"tailLines": LOG_LINES, "previous": previous})
                self._files[f"logs/{container}.{suffix}"] = "".join(f"{line.time} {line.text}\n" for line in lines)

    def _servers(self) -> None:
        found = self._found
        commands = [("INFO", "everything"), *([("CLUSTER", "NODES")] if found.architecture == CLUSTER else [])]
        endpoints = found.discovery()
        with ConnectionPool(found.dialer(self._transport), timeout_s=STATUS_TIMEOUT_S) as pool:
            results = pool.each(endpoints, lambda client: client.execute(commands))
        for member, replies in results.items():
            if isinstance(replies, ValkeyctlError):
                self.problems.append(str(replies))
                continue
            for command, reply in zip(commands, replies, strict=True):
                text = reply.decode(errors="replace") if isinstance(reply, bytes) else str(reply)
                self._files[f"servers/{endpoints[member].pod}/{'-'.join(command).lower()}.txt"] = text


def sanitized(value: Any) -> Any:
    """Return Kubernetes objects without `_OMITTED_FIELDS` and without the literal values of environment variables."""
    if isinstance(value, list):
        return [sanitized(item) for item in cast("list[Any]", value)]
    if not isinstance(value, dict):
        return value
    fields = {key: sanitized(item) for key, item in cast("Object", value).items() if key not in _OMITTED_FIELDS}
    if isinstance(fields.get("env"), list):
        fields["env"] = [{**entry, "value": REDACTED} if "value" in entry else entry for entry in fields["env"]]
    return fields


def secret_names(value: Any) -> Iterator[str]:
    """Yield the names of the Secrets that Kubernetes objects refer to in volumes and environment variables."""
    if isinstance(value, list):
        for item in cast("list[Any]", value):
            yield from secret_names(item)
    elif isinstance(value, dict):
        for key, item in cast("Object", value).items():
            if key in ("secret", "secretRef", "secretKeyRef") and isinstance(item, dict):
                reference = cast("dict[str, str]", item)
                yield reference.get("secretName") or reference["name"]
            else:
                yield from secret_names(item)


def redact(text: str, secrets: Iterable[str]) -> str:
    """Replace each of `secrets` in `text`, the longest first, in case one contains another."""
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= _MIN_SECRET_LENGTH:
            text = text.replace(secret, REDACTED)
    return text
