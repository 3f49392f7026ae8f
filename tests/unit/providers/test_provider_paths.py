"""The names under which dynamic resources are stored in a stack's state.

Pulumi pickles a provider by module and class name, and puts the type token into the URN. After a provider has moved,
existing stacks can be neither updated nor destroyed. After a token has changed, Pulumi deletes the old resource.
Do not edit a released entry of PROVIDERS to make a test pass.
"""

from importlib import import_module

from pulumi import dynamic

from tests.golden.render import resources, spec_names
from tests.unit.providers.pickles import CHECKOUT, pickled_paths

PACKAGES = ("valkey_components", "valkeyctl")

#: Type token -> import path of the provider class.
PROVIDERS = {
    "pulumi-python:dynamic/valkey:PodCode": "valkeyctl.providers.code.PodCodeProvider",
    "pulumi-python:dynamic/valkey:PrimaryAssignment": "valkeyctl.providers.assignment.PrimaryAssignmentProvider",
    "pulumi-python:dynamic/valkey:IssuedCertificate": "valkeyctl.providers.certificate.IssuedCertificateProvider",
    "pulumi-python:dynamic/valkey:GeneratedCertificate": "valkeyctl.providers.certificate.GeneratedCertificateProvider",
    "pulumi-python:dynamic/valkey:Namespace": "valkeyctl.providers.namespace.NamespaceProvider",
    "pulumi-python:dynamic/valkey:Password": "valkeyctl.providers.password.PasswordProvider",
    "pulumi-python:dynamic/valkey:Preflight": "valkeyctl.providers.preflight.PreflightProvider",
    "pulumi-python:dynamic/valkey:PrerequisiteGuard": "valkeyctl.providers.prerequisites.PrerequisiteGuardProvider",
    "pulumi-python:dynamic/valkey:SentinelMonitor": "valkeyctl.providers.sentinels.SentinelMonitorProvider",
    "pulumi-python:dynamic/valkey:ShardGuard": "valkeyctl.providers.assignment.ShardGuardProvider",
    "pulumi-python:dynamic/valkey:SlotAssignment": "valkeyctl.providers.assignment.SlotAssignmentProvider",
    "pulumi-python:dynamic/valkey:SystemPasswords": "valkeyctl.providers.password.SystemPasswordsProvider",
    "pulumi-python:dynamic/valkey:BackupDestination": "valkeyctl.providers.destination.BackupDestinationProvider",
    "pulumi-python:dynamic/valkey:Downtime": "valkeyctl.providers.downtime.DowntimeProvider",
    "pulumi-python:dynamic/valkey:UpgradeBackup": "valkeyctl.providers.upgrade_backup.UpgradeBackupProvider",
}
#: Base classes and the placeholder, which are never stored in state.
BASE_CLASSES = {
    "valkeyctl.providers.base.Provider",
    "valkeyctl.providers.assignment.AssignmentProvider",
    "valkeyctl.providers.resources.base.ProviderReference",
}


def subclass_paths(base: type) -> set[str]:
    """Return the import paths of all direct and indirect subclasses that have been imported."""
    return {
        path for cls in base.__subclasses__() for path in (f"{cls.__module__}.{cls.__qualname__}", *subclass_paths(cls))
    }


def test_type_tokens_and_pickled_provider_paths_are_unchanged() -> None:
    stored = {
        (resource.type, path)
        for name in spec_names()
        for resource in resources(name)
        if "__provider" in resource.inputs
        for path in pickled_paths(resource.inputs["__provider"])
    }
    assert stored == set(PROVIDERS.items()), "a new provider needs an entry here and a golden spec that uses it"


def test_every_provider_class_is_listed() -> None:
    for package in PACKAGES:
        for source in sorted((CHECKOUT / "components" / package).rglob("*.py")):
            if "Provider" in source.read_text():
                import_module(
                    ".".join(source.relative_to(CHECKOUT / "components").with_suffix("").parts).removesuffix(
                        ".__init__"
                    )
                )
    defined = {path for path in subclass_paths(dynamic.ResourceProvider) if path.partition(".")[0] in PACKAGES}
    assert defined - BASE_CLASSES == set(PROVIDERS.values())
