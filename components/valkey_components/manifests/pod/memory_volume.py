"""The emptyDir volumes in memory, sized for nodes with any page size."""

import math
from typing import TYPE_CHECKING

from valkeyctl.dataplane.memory_budget import MIB

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import VolumeArgsDict

#: The page size of some arm64 kernels. A tmpfs gives every file that is not empty at least one page.
_LARGEST_PAGE_BYTES = 64 * 1024


def memory_volume(name: str, *, files: int, content_bytes: int = 0) -> VolumeArgsDict:
    """Return a volume with room for `files` files of up to one page each, and for `content_bytes` beyond that.

    The size is only a limit. The Pod is charged for the pages that are in use.
    """
    mebibytes = math.ceil((files * _LARGEST_PAGE_BYTES + content_bytes) / MIB)
    return {"name": name, "empty_dir": {"medium": "Memory", "size_limit": f"{mebibytes}Mi"}}
