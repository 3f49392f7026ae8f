"""A builder for Kubernetes objects that a stack owns."""

from typing import Any


def owned(owner: str, **more: Any) -> dict[str, Any]:
    return {"metadata": {"annotations": {"valkeyctl/owner": owner}}, **more}
