"""Whether the Kubernetes cluster has the StorageClass that new volumes are to be of.

Only ever a warning: volumes may have been made by hand under a name that no class has, and the class may be of the
same program, and not there yet.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from valkeyctl.kube.access import Api, Object, path_of
from valkeyctl.kube.errors import ApiForbidden
from valkeyctl.lifecycle.props import Props

_DECLARED_UNDER = {"storage": "persistence", "sentinel_storage": "sentinel.persistence"}
_DEFAULT = ("storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class")


def missing_classes(api: Api, olds: Props, news: Props) -> Iterator[str]:
    """A line for each class that isn't there, by the properties of a `Prepare`; none for who may not list classes.

    Only reads, and only where volumes are declared that weren't before. Errors: those of the API.
    """
    new = {where: news[key] for key, where in _DECLARED_UNDER.items() if news.get(key) and not olds.get(key)}
    if not new:
        return
    try:
        classes = api.items(path_of("storage.k8s.io/v1", "storageclasses"))
    except ApiForbidden:
        return
    there = ", ".join(sorted(str(one["metadata"]["name"]) for one in classes)) or "none"
    for where, storage in new.items():
        if lacking := _lacking(str(storage.get("storageClassName") or ""), classes):
            yield (
                f"{where}.storageClassName: the Kubernetes cluster has no {lacking} (it has: {there}). Unless volumes "
                "were made for it by hand, the Pods will get none, and `pulumi up` will wait for them in vain."
            )


def _lacking(name: str, classes: Sequence[Object]) -> str:
    """What is missing, in words; "" for nothing. Without a name it takes the default class."""
    told = [one["metadata"] for one in classes]
    if name:
        return "" if any(one["name"] == name for one in told) else f"StorageClass '{name}'"
    has_default = any((one.get("annotations") or {}).get(mark) == "true" for one in told for mark in _DEFAULT)
    return "" if has_default else "default StorageClass, and none is named"
