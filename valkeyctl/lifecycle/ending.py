"""How the process of our providers ends.

Pulumi waits for that, twice where the stack config has changed: it starts another process after the refresh. At its end
Python looks through all modules for garbage, several times over: 0.15 s where 0.02 s do, and up to 0.9 s on two cores
that have Pods to stop meanwhile.
"""

from __future__ import annotations

import atexit
import gc

from valkeyctl.lifecycle.engine import is_dynamic_provider


def end_quickly() -> None:
    """Leaves out that last search; whatever is registered for the end still runs. Does nothing outside of Pulumi's
    server.
    """
    if is_dynamic_provider():
        atexit.register(gc.freeze)
