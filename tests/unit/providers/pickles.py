"""An inspector for the pickled providers in Pulumi's state."""

import base64
import io
import pickle
from pathlib import Path
from typing import Any

CHECKOUT = Path(__file__).resolve().parents[3]


def pickled_paths(serialized: str) -> list[str]:
    """Return the import paths that unpickling a `__provider` property needs."""
    paths: list[str] = []

    class Recorder(pickle.Unpickler):
        def find_class(self, module: str, name: str) -> Any:
            paths.append(f"{module}.{name}")
            return super().find_class(module, name)

    Recorder(io.BytesIO(base64.b64decode(serialized))).load()
    return paths
