"""The dynamic resources. The only package of `valkeyctl` that imports Pulumi; its import paths are permanent."""

from valkeyctl.providers.resources.base import Connection
from valkeyctl.providers.resources.objects import Namespace

__all__ = ["Connection", "Namespace"]
