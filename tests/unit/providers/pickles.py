"""An inspector for the pickled providers in Pulumi's state."""

import base64
import io
import pickle
import sys
from pathlib import Path
from typing import Any

CHECKOUT = Path(__file__).resolve().parents[3]


def pickled_paths(serialized: str) -> list[str]:
    """Return the import paths outside the standard library that unpickling a `__provider` property needs."""
    paths: list[str] = []

    class Recorder(pickle.Unpickler):
        def find_class(self, module: str, name: str) -> Any:
            if module not in sys.stdlib_module_names:
                paths.append(f"{module}.{name}")
            return super().find_class(module, name)

    provider = Recorder(io.BytesIO(base64.b64decode(serialized))).load()
    return [*paths, f"{type(provider).__module__}.{type(provider).__name__}"]
