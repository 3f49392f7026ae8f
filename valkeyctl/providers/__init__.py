"""The dynamic resources. The only package of `valkeyctl` that imports Pulumi; its import paths are permanent."""

from valkeyctl.providers.agent_bundle import AgentCode
from valkeyctl.providers.base import Connection
from valkeyctl.providers.failover import Dataset
from valkeyctl.providers.namespace import Namespace
from valkeyctl.providers.password import Password
from valkeyctl.providers.preflight import Prepare
from valkeyctl.providers.sentinels import Sentinels
from valkeyctl.providers.shard_guard import ShardGuard
from valkeyctl.providers.slots import Topology

__all__ = [
    "AgentCode",
    "Connection",
    "Dataset",
    "Namespace",
    "Password",
    "Prepare",
    "Sentinels",
    "ShardGuard",
    "Topology",
]
