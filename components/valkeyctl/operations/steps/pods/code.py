"""The immutable ConfigMaps from which Pods get their code, and the deletion of unused versions (ADR 11)."""

from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus

from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.importer import PARTS
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, KubeError, OwnershipError
from valkeyctl.kube.api.objects import Object, annotation_of, owner_of, path_of
from valkeyctl.kube.labels import (
    BYTECODE_ANNOTATION,
    CODE_VOLUME,
    FAMILY_LABEL,
    INSTANCE_LABEL,
    OWNER_ANNOTATION,
    bytecode_name,
)
from valkeyctl.kube.ownership import list_metadata
from valkeyctl.operations.inputs.engine import Engine

#: The workloads for which the deployer may lack permissions: API version, resource, and the resource that they create.
_OPTIONAL_WORKLOADS = (("apps/v1", "deployments", "replicasets"), ("batch/v1", "cronjobs", "jobs"))


@dataclass(frozen=True)
class CodeStore:
    """The versions of the code of one kind of Pod. `owners` is the current owner, followed by its former names."""

    api: Api
    namespace: str
    family: str
    owners: Sequence[str]

    def read(self, name: str) -> dict[str, bytes]:
        """Return the files of a ConfigMap, or none if it is missing or mutable. Raises KubeError."""
        return _files_of(self.api.find(self._path(name)) or {})

    def write(self, name: str, files: Mapping[str, bytes], labels: Mapping[str, str]) -> None:
        """Create the ConfigMap, or recreate it if it has other content. Update the metadata of all versions.

        Idempotent. Raises OwnershipError if the ConfigMap has another owner, and KubeError if a request fails.
        """
        existing = self._find_own(name)
        for version in self._versions():
            self.api.merge(self._path(version["metadata"]["name"]), {"metadata": self._metadata(labels)})
        self._replace(name, existing, files, labels)

    def read_bytecode(self, name: str) -> bytes:
        """Return the joined parts of the bytecode of version `name`, without the missing ones. Raises KubeError."""
        return b"".join(self.read(bytecode_name(name, part)).get(part, b"") for part in PARTS)

    def write_bytecode(self, name: str, parts: Mapping[str, bytes], labels: Mapping[str, str]) -> None:
        """Give each part of the bytecode of version `name` a ConfigMap. Idempotent. Raises as `write`."""
        for part, content in parts.items():
            config_map = bytecode_name(name, part)
            self._replace(config_map, self._find_own(config_map), {part: content}, labels)

    def bytecode_in_use(self, name: str, instance: str) -> str | None:
        """Return the digest of the bytecode in the workloads or Pods that mount version `name`. Raises KubeError.

        The result is "" if they have no bytecode, and None if nothing mounts that version.
        """
        users = (item for item in self._pods_and_workloads(instance) if name in _mounted_code(item))
        return next((annotation_of(_pod_of(item), BYTECODE_ANNOTATION) for item in users), None)

    def delete_unused(self, engine: Engine, *, keep: str = "") -> None:
        """Delete the versions, except `keep`, that no Pod and no Pod template of the instance mounts. Idempotent.

        A failed request is only a warning, because an unused version does no harm.
        """
        try:
            versions = self._versions()
            kept = _with_bytecode({keep})
            if all(version["metadata"]["name"] in kept for version in versions):
                return
            instance = versions[0]["metadata"]["labels"].get(INSTANCE_LABEL)
            used = {name for item in self._pods_and_workloads(instance) for name in _mounted_code(item)}
            kept |= _with_bytecode(used)
            for version in versions:
                if version["metadata"]["name"] not in kept:
                    self._delete(version)
        except KubeError as error:
            engine.warn(f"cannot delete the unused ConfigMaps of {self.family}: {error}")

    def delete_all(self) -> None:
        """Delete all versions. Running Pods have their own copy. Idempotent. Raises KubeError."""
        for version in self._versions():
            self._delete(version)

    def _find_own(self, name: str) -> Object | None:
        existing = self.api.find(self._path(name))
        if existing is not None and (owner := owner_of(existing)) not in self.owners:
            raise OwnershipError(
                f"cannot write ConfigMap {name}",
                cause=f"it belongs to {owner}" if owner else f"it exists, and has no {OWNER_ANNOTATION} annotation",
                remedy="Delete the ConfigMap, or choose another name for the instance.",
            )
        return existing

    def _metadata(self, labels: Mapping[str, str]) -> Object:
        return {"labels": {**labels, FAMILY_LABEL: self.family}, "annotations": {OWNER_ANNOTATION: self.owners[0]}}

    def _replace(
        self, name: str, existing: Object | None, files: Mapping[str, bytes], labels: Mapping[str, str]
    ) -> None:
        if existing is not None:
            if _files_of(existing) == files:
                return
            self._delete(existing)
        data = {file: b64encode(content).decode() for file, content in files.items()}
        body = {"metadata": {**self._metadata(labels), "name": name}, "immutable": True, "binaryData": data}
        self.api.create(self._path(), {"apiVersion": "v1", "kind": "ConfigMap", **body})

    def _versions(self) -> list[Object]:
        found = self.api.items(self._path(), {"labelSelector": f"{FAMILY_LABEL}={self.family}"}, metadata_only=True)
        return [version for version in found if owner_of(version) in self.owners]

    def _pods_and_workloads(self, instance: str | None) -> Iterator[Object]:
        """Yield each controller before what it creates, so that an object that is created meanwhile is not missed."""
        query = {"labelSelector": f"{INSTANCE_LABEL}={instance}" if instance else INSTANCE_LABEL}
        for api_version, resource, created in _OPTIONAL_WORKLOADS:
            try:
                workloads = self.api.items(path_of(api_version, resource, self.namespace), query)
            except ApiForbiddenError as error:
                if error.status != HTTPStatus.FORBIDDEN:
                    raise
                continue
            yield from workloads
            yield from self.api.items(path_of(api_version, created, self.namespace), query) if workloads else ()
        yield from self.api.items(path_of("apps/v1", "statefulsets", self.namespace), query)
        yield from self.api.items(path_of("v1", "pods", self.namespace), query)

    def _delete(self, config_map: Object) -> None:
        self.api.delete(self._path(config_map["metadata"]["name"]), uid=config_map["metadata"]["uid"])

    def _path(self, name: str | None = None) -> str:
        return path_of("v1", "configmaps", self.namespace, name)


def code_conditions(api: Api, namespace: str, instance: str) -> list[Condition]:
    """Return a false CodePresent condition for each missing ConfigMap that a Pod template of the instance needs.

    Objects that cannot be listed are skipped.
    """
    query = {"labelSelector": f"{INSTANCE_LABEL}={instance}"}
    needed = set[str]()
    for api_version, resource in (("apps/v1", "statefulsets"), ("apps/v1", "deployments"), ("batch/v1", "cronjobs")):
        with suppress(KubeError):
            for workload in api.items(path_of(api_version, resource, namespace), query):
                needed.update(_mounted_code(workload))
    try:
        found = list_metadata(api, path_of("v1", "configmaps", namespace), instance)
    except KubeError:
        return []
    problem = "is missing, so new Pods cannot start. Run `pulumi up` to restore it"
    missing = sorted(needed - {item["metadata"]["name"] for item in found})
    return [Condition("CodePresent", Status.FALSE, "Deleted", f"ConfigMap {name} {problem}") for name in missing]


def _files_of(config_map: Object) -> dict[str, bytes]:
    data: Mapping[str, str] = config_map.get("binaryData") or {}
    return {name: b64decode(content) for name, content in data.items()} if config_map.get("immutable") else {}


def _with_bytecode(versions: set[str]) -> set[str]:
    """Return the names of all ConfigMaps of the `versions`."""
    return versions | {bytecode_name(name, part) for name in versions for part in PARTS}


def _pod_of(item: Object) -> Object:
    """Return a Pod itself, or the Pod template of a workload."""
    spec: Object = item.get("spec") or {}
    template = spec.get("jobTemplate") or spec.get("template")
    return _pod_of(template) if template else item


def _mounted_code(item: Object) -> list[str]:
    """Return the names of the ConfigMaps with code that a Pod, or a workload's Pod template, mounts."""
    spec: Object = _pod_of(item).get("spec") or {}
    return [volume["configMap"]["name"] for volume in spec.get("volumes") or () if volume["name"] == CODE_VOLUME]
