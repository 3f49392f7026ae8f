"""Detection of a container image that was changed on an existing Pod, for example by `kubectl set image`.

A Pod's image can differ from its template for two reasons. A mutating webhook may rewrite it at creation, to pin a
digest or to use a mirror. That is not drift, and replacing the Pod would only repeat it. Or a client changed it later,
which the API server and the kubelet record:

- The client's field manager takes the `image` field from the controller that created the Pod. Changes by mutating
  webhooks are not attributed to any manager.
- A client can forge or clear `managedFields`. The change still restarts the container, and increments the Pod's
  `generation` on Kubernetes 1.33 and later.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple

from valkeyctl.kube.client import Object

#: Field of the Pod spec → the corresponding field of the Pod status.
_CONTAINER_FIELDS = {"initContainers": "initContainerStatuses", "containers": "containerStatuses"}


class ChangedImage(NamedTuple):
    """A container whose image was changed after its Pod was created."""

    container: str
    actual: str
    expected: str

    def __str__(self) -> str:
        return f"container {self.container} has image {self.actual} instead of {self.expected}"


def changed_images(pod: Object, workload: Object) -> Iterator[ChangedImage]:
    """Yield the changed images of a Pod that was created from its workload's current template. Sends no request."""
    template: Object = ((workload.get("spec") or {}).get("template") or {}).get("spec") or {}
    for field in _CONTAINER_FIELDS:
        expected = {container["name"]: container.get("image") for container in template.get(field) or []}
        for container in (pod.get("spec") or {}).get(field) or []:
            name, image = str(container["name"]), container.get("image")
            if expected.get(name, image) != image and _changed_after_creation(pod, field, name):
                yield ChangedImage(name, str(image), str(expected[name]))


def _changed_after_creation(pod: Object, field: str, container: str) -> bool:
    metadata = pod["metadata"]
    managed: list[Object] = [entry.get("fieldsV1") or {} for entry in metadata.get("managedFields") or []]
    creator = next((fields for fields in managed if "f:generateName" in fields.get("f:metadata", {})), None)
    if creator is None:
        return _has_restarted(pod, field, container)
    key = "k:" + json.dumps({"name": container}, separators=(",", ":"))
    if "f:image" not in creator.get("f:spec", {}).get(f"f:{field}", {}).get(key, {}):
        return True
    # The generation alone is not enough: removing a scheduling gate increments it on every new Pod.
    return int(metadata.get("generation") or 1) > 1 and _has_restarted(pod, field, container)


def _has_restarted(pod: Object, field: str, container: str) -> bool:
    """Return whether the container has restarted, or has stopped and is waiting to restart."""
    statuses: list[Object] = (pod.get("status") or {}).get(_CONTAINER_FIELDS[field]) or []
    return any(
        status.get("name") == container and (status.get("restartCount") or status.get("lastState"))
        for status in statuses
    )
