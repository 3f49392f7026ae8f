"""`Preflight` inputs for an instance with volumes."""

from typing import Any

from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.instance import props

Object = dict[str, Any]
SERVERS, SENTINELS = "sessions-s0", "sessions-sentinel"


def storage_inputs(fake: FakeApi, size: int, *, key: str = "storage", storage_class: str | None = None) -> Object:
    """Return inputs of a replication group with Sentinels, in which the storage under `key` has `size` Gi."""
    named = {"storageClassName": storage_class} if storage_class else {}
    objects = [
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": SERVERS},
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": SENTINELS},
        *(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": f"data-{statefulset}-{ordinal}"}
            for statefulset in (SERVERS, SENTINELS)
            for ordinal in range(2)
        ),
    ]
    storage = {"size": f"{size}Gi", "retain": False, **named}
    return props(fake, objects=objects, **{"sentinel_storage": False, key: storage})
