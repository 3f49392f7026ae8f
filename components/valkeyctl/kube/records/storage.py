"""The volumes that a spec or a claim template asks for. Importing this module loads no HTTP client."""

from dataclasses import dataclass
from typing import Any

from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import DATA_VOLUME


@dataclass(frozen=True)
class Storage:
    """The volume of each Pod of a workload.

    Attributes:
        size: A Kubernetes quantity, or "" for no volume.
        storage_class: The StorageClass, or None for the default one.
        retain: Whether the data outlives a PVC that is replaced.
    """

    size: str = ""
    storage_class: str | None = None
    retain: bool = True

    @classmethod
    def from_claim_spec(cls, spec: Object) -> Storage:
        """Return the size and StorageClass in the spec of a PVC."""
        requests: Object = (spec.get("resources") or {}).get("requests") or {}
        return cls(str(requests.get("storage") or "0"), spec.get("storageClassName"))

    def claim_spec(self) -> Object:
        """Return the spec of a PVC."""
        named = {"storageClassName": self.storage_class} if self.storage_class else {}
        return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": self.size}}, **named}

    def __str__(self) -> str:
        storage_class = f"StorageClass {self.storage_class}" if self.storage_class else "the default StorageClass"
        return f"{self.size} of {storage_class}" if self.size else "no volumes"


NO_STORAGE = Storage()


def storage_from(value: Any) -> Storage:
    """Parse the input `storage` or `sentinel_storage`: `{"size", "storageClassName", "retain"}`, or a false value."""
    return Storage(value["size"], value.get("storageClassName"), value.get("retain", True)) if value else NO_STORAGE


def has_claim(pod: Object) -> bool:
    """Return whether a Pod's data directory is on a PVC."""
    volumes: list[Object] = (pod.get("spec") or {}).get("volumes") or []
    return any(volume["name"] == DATA_VOLUME and "persistentVolumeClaim" in volume for volume in volumes)
