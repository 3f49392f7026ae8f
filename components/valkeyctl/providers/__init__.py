"""The dynamic resources. The only package of `valkeyctl` that imports Pulumi; its import paths are permanent."""

from valkeyctl.providers.assignment import PrimaryAssignment, ShardGuard, SlotAssignment
from valkeyctl.providers.base import Connection
from valkeyctl.providers.certificate import IssuedCertificate
from valkeyctl.providers.code import PodCode
from valkeyctl.providers.destination import BackupDestination
from valkeyctl.providers.downtime import Downtime
from valkeyctl.providers.namespace import Namespace
from valkeyctl.providers.password import Password, SystemPasswords
from valkeyctl.providers.preflight import Preflight
from valkeyctl.providers.prerequisites import PrerequisiteGuard
from valkeyctl.providers.sentinels import SentinelMonitor
from valkeyctl.providers.upgrade_backup import UpgradeBackup

__all__ = [
    "BackupDestination",
    "Connection",
    "Downtime",
    "IssuedCertificate",
    "Namespace",
    "Password",
    "PodCode",
    "Preflight",
    "PrerequisiteGuard",
    "PrimaryAssignment",
    "SentinelMonitor",
    "ShardGuard",
    "SlotAssignment",
    "SystemPasswords",
    "UpgradeBackup",
]
