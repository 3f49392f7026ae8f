"""The code bundles of the checkout, as the Pods would get them."""

from functools import cache
from pathlib import Path

import valkeyctl
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, Bundle, build


@cache
def agent_bundle(file: str = BUNDLE_FILE) -> Bundle:
    """Return the bundle `file` of the running copy of `valkeyctl`, built once per process. Raises as `build`."""
    return build(Path(valkeyctl.__file__).parent, file)
