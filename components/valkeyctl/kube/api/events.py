"""The creation of one Kubernetes Event.

An Event's name is derived from its content, so a repetition increments `count` instead of adding an object. Agents
may only create Events, because RBAC cannot limit them to their own by name. The names of their Events therefore
include a timestamp.
"""

import hashlib
import time

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError
from valkeyctl.kube.api.objects import Object, path_of, timestamp
from valkeyctl.kube.labels import MANAGER

NORMAL = "Normal"
WARNING = "Warning"


def record_event(
    api: Api, involved: Object, *, kind: str, reason: str, message: str, create_only: bool = False
) -> None:
    """Create an Event on the object `involved`, or increment the count of an identical one. Raises KubeError."""
    metadata = involved["metadata"]
    namespace = str(metadata["namespace"])
    text = message[:1000]
    digest = hashlib.sha256(f"{metadata['uid']} {kind} {reason} {text}".encode()).hexdigest()[:16]
    name = f"{metadata['name']}.{digest}" + (f".{time.time_ns() // 1_000_000:x}" if create_only else "")
    collection = path_of("v1", "events", namespace)
    now = timestamp()
    body: Object = {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name, "namespace": namespace},
        "involvedObject": {
            "apiVersion": involved.get("apiVersion") or "apps/v1",
            "kind": involved.get("kind") or "StatefulSet",
            "name": metadata["name"],
            "namespace": namespace,
            "uid": metadata["uid"],
        },
        "type": kind,
        "reason": reason,
        "message": text,
        "source": {"component": MANAGER},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
        "reportingComponent": MANAGER,
        "reportingInstance": MANAGER,
    }
    try:
        api.create(collection, body)
    except ApiConflictError:
        if create_only:
            return  # An identical Event was created in the same millisecond.
        path = f"{collection}/{name}"
        existing = api.find(path)
        if existing is not None:
            api.merge(path, {"count": int(existing.get("count") or 1) + 1, "lastTimestamp": now})
