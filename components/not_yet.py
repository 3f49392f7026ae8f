"""Keys that people look for in an instance and that there aren't yet, each with what there is instead."""

from __future__ import annotations

from collections.abc import Mapping

#: Key → why it is refused. README.md names all of them under *Not yet*.
NOT_YET: Mapping[str, str] = {
    "users": "isn't available yet; all clients sign in with the one password, see `auth`",
    "modules": "aren't available yet",
    "metrics": "isn't available yet; an exporter of your own can sign in like any client",
    "backup": "isn't available yet; to copy the data to another instance, see docs/how-to/copy-data.md",
    "affinity": "isn't available yet; Pods are spread by themselves, over the nodes that `nodeSelector` names",
    "service": "isn't available yet; beside the Services that there are, make your own for the Pods' labels",
}
