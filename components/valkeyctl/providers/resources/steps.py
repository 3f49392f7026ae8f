"""The declarations of the guards and single steps that Pulumi orders among the Kubernetes objects of an instance."""

from valkeyctl.providers.resources.base import ProviderReference
from valkeyctl.providers.resources.preflight import InstanceResource


class IssuedCertificate(InstanceResource, module="valkey", name="IssuedCertificate"):
    """The result of a cert-manager Certificate: a Secret that is ready for use. The workloads depend on it.

    The Certificate has the name of its Secret, and cert-manager has `timeout_s` seconds to issue it.

    `IssuedCertificateProvider` in `valkeyctl/providers/certificate.py` implements it.
    """

    provider_reference = ProviderReference("certificate:IssuedCertificateProvider")
    shared_keys = ("architecture", "tls", "timeout_s", "allow_downtime")


class GeneratedCertificate(InstanceResource, module="valkey", name="GeneratedCertificate"):
    """A generated CA and its certificates, in two Secrets with the input `labels`. The workloads depend on it.

    No key enters Pulumi's state.

    `GeneratedCertificateProvider` in `valkeyctl/providers/certificate.py` implements it.
    """

    provider_reference = ProviderReference("certificate:GeneratedCertificateProvider")
    shared_keys = ("owner", "architecture", "tls")


class BackupDestination(InstanceResource, module="valkey", name="BackupDestination"):
    """A test that a Job can use the backup destination. It depends on the backup CronJob.

    The input `settings` has the parts of the spec that affect access to the destination. A change to them repeats the
    test. Deleting the resource deletes no backup.

    `BackupDestinationProvider` in `valkeyctl/providers/destination.py` implements it.
    """

    provider_reference = ProviderReference("destination:BackupDestinationProvider")


class UpgradeBackup(InstanceResource, module="valkey", name="UpgradeBackup"):
    """The backup before a change of version. It depends on the backup CronJob, and the workloads depend on it.

    The backup thus uses the settings of the same update, and no Pod can start with the new image before it is complete.
    Deleting the resource deletes no backup.

    The input `image` is the desired server image. If its tag has no `version`, every change of it counts as a change of
    version. The backup fails if it makes no progress for `timeout_s` seconds.

    `UpgradeBackupProvider` in `valkeyctl/providers/upgrade_backup.py` implements it.
    """

    provider_reference = ProviderReference("upgrade_backup:UpgradeBackupProvider")
    shared_keys = ("version", "shards", "replicas", "paused", "timeout_s")


class Downtime(InstanceResource, module="valkey", name="Downtime"):
    """The step that stops all Pods for a change that no rolling update can make, such as enabling TLS.

    It exists only with `allowDowntime`, and deleting it does nothing.

    It depends on everything that can be written or tested while the old Pods serve, such as the certificate. The
    ConfigMap with the settings and the StatefulSets depend on it. Each Pod has `timeout_s` seconds to stop.

    `DowntimeProvider` in `valkeyctl/providers/downtime.py` implements it.
    """

    provider_reference = ProviderReference("downtime:DowntimeProvider")
    shared_keys = (
        "owner",
        "architecture",
        "shards",
        "sentinels",
        "tls",
        "cluster_domain",
        "credentials",
        "persistent",
        "settings",
        "allow_downtime",
        "timeout_s",
    )


class PrerequisiteGuard(InstanceResource, module="valkey", name="PrerequisiteGuard"):
    """A deletion guard for the ConfigMaps, Secrets, Services, NetworkPolicy and RBAC objects of an instance.

    The guard depends on those objects, and the workloads depend on the guard. That has two effects:

    - A destroy deletes the objects only after the Pods. The preStop hook needs the agent's ServiceAccount and Role to
      read that the instance is being destroyed.
    - Pulumi's state grows linearly. With a Service for each member or a PodDisruptionBudget for each shard, direct
      dependencies would make every workload list the objects of all shards.

    `PrerequisiteGuardProvider` in `valkeyctl/providers/prerequisites.py` implements it.
    """

    provider_reference = ProviderReference("prerequisites:PrerequisiteGuardProvider")


class ShardGuard(InstanceResource, module="valkey", name="ShardGuard"):
    """A deletion guard for one shard. It depends on the shard's workloads, so Pulumi must delete it first.

    Its deletion fails while the shard owns or imports slots or holds keys, or while that cannot be determined. The
    exception is a destroy of the whole instance, which `SlotAssignment` has recorded in the status ConfigMap by then.
    The input `shard` is the shard's number.

    `ShardGuardProvider` in `valkeyctl/providers/assignment.py` implements it.
    """

    provider_reference = ProviderReference("assignment:ShardGuardProvider")
    shared_keys = ("credentials",)
