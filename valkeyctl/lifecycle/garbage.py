"""How often the process of our providers looks for garbage.

Most of what it makes are modules, which stay until its end. Python would look through them again and again while they
are imported, and several times more when the process ends, which Pulumi waits for.
"""

from __future__ import annotations

import atexit
import gc

from valkeyctl.lifecycle.engine import is_dynamic_provider

#: New objects between two looks, where Python has 700. Not never: a move of slots may take hours.
OBJECTS = 50_000


def collect_rarely() -> None:
    """Leaves out what there is by now, and at the end all. Idempotent; does nothing outside of Pulumi's server."""
    if is_dynamic_provider():
        gc.freeze()
        gc.set_threshold(OBJECTS)
        atexit.register(gc.freeze)
