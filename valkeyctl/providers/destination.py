"""The dynamic resource that tests a new or changed backup destination."""

from __future__ import annotations

import time

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.props import changed, instance_ref_of
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.pulumi_compat import engine

# ruff: noqa: PLC0415 - the program imports this module too, but never calls a provider


class BackupDestinationProvider(Provider):
    """The provider of BackupDestination. Pulumi pickles it by reference, so its import path must not change."""

    def on_diff(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change only for new settings, so that an outage of the storage blocks no other update."""
        return dynamic.DiffResult(changes=bool(changed(olds, news, ("namespace", "instance", "settings"))))

    def on_create(self, props: Props) -> dynamic.CreateResult:
        """Test the destination; see `on_update`."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}", self.on_update({}, props))

    def on_update(self, olds: Props, news: Props) -> Props:  # noqa: ARG002
        """Test the destination in a Job. Idempotent. Raises like `Backups.check_destination`."""
        from valkeyctl.operations.backup.commands import Backups
        from valkeyctl.operations.output.progress import format_duration
        from valkeyctl.operations.session import API_RETRY_S, kube_client

        ref, started_at = instance_ref_of(news), time.monotonic()
        backups = Backups(kube_client(ref, retry_s=API_RETRY_S), ref.namespace, ref.instance, engine())
        try:
            location = backups.check_destination()["location"]
        except ValkeyctlError as error:
            error.where = ref.instance
            error.remedy = f"{error.remedy}\nThen run `pulumi up` again. Until then, backups fail too.".lstrip()
            raise
        engine().info(f"tested the backup destination {location} ({format_duration(time.monotonic() - started_at)})")
        return dict(news)


class BackupDestination(dynamic.Resource, module="valkey", name="BackupDestination"):
    """The proof that a Job can use the destination. It depends on the backup CronJob. Deleting it deletes no backup.

    `settings` are the parts of the spec that decide whether a Job can. A change to them repeats the test.
    """

    def __init__(
        self,
        instance: str,
        connection: Connection,
        namespace: pulumi.Input[str],
        settings: pulumi.Input[Props],
        opts: pulumi.ResourceOptions,
    ) -> None:
        props = connection.props() | {"namespace": namespace, "instance": instance, "settings": settings}
        super().__init__(BackupDestinationProvider(), instance, props, with_secret_outputs(opts))
