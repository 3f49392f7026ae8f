"""The dynamic resources, through which Pulumi runs the code in `valkeyctl.operations`.

Each resource has two halves. The Pulumi program creates its declaration, which is in `resources/`. Pulumi runs its
provider, which is in a module of this folder, in a separate process. Start with `base.py`, `preflight.py` and
`assignment.py`.

No other package of `valkeyctl` imports Pulumi. Pulumi's state names each provider class, so none may move.
"""

from valkeyctl.interpreter import require_supported_python

require_supported_python()

from valkeyctl.providers.resources.base import Connection  # noqa: E402 - needs the supported Python
from valkeyctl.providers.resources.objects import Namespace  # noqa: E402

__all__ = ["Connection", "Namespace"]
