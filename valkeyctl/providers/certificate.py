"""The dynamic resource that waits for a cert-manager Certificate."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.props import CONNECTION_KEYS, changed
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.deferred import operations
from valkeyctl.providers.pulumi_compat import engine


class IssuedCertificateProvider(Provider):
    """The provider of IssuedCertificate. Pulumi pickles it by reference, so its import path must not change."""

    update_keys = ("namespace", "instance", "tls", *CONNECTION_KEYS)

    def on_check(self, olds: Props, news: Props) -> Props:
        """Validate a certificate that was issued for the same inputs, so that a preview reports a failed renewal."""
        if olds and not changed(olds, news, self.update_keys):
            change = operations().change.Change.of(olds, news, engine())
            operations().preflight.tls.check_issued_certificate(change)
        return news

    def on_update(self, olds: Props, news: Props) -> Props:
        """Wait for the certificate and validate it. Read-only. Raises like `await_issued_certificate`."""
        operations().preflight.conflicts.await_issued_certificate(operations().change.Change.of(olds, news, engine()))
        return news


@dataclass(frozen=True, kw_only=True)
class IssuedCertificateArgs:
    """The certificate to wait for. The fields are as for `Preflight`, and the Certificate has the name of its Secret.

    Attributes:
        timeout_s: Seconds to wait for cert-manager.
    """

    namespace: pulumi.Input[str]
    instance: str
    architecture: str
    tls: pulumi.Input[Mapping[str, Any] | None]
    timeout_s: pulumi.Input[float]
    allow_downtime: bool


class IssuedCertificate(dynamic.Resource, module="valkey", name="IssuedCertificate"):
    """The result of a cert-manager Certificate: a Secret that is ready for use. The workloads depend on it."""

    def __init__(
        self, name: str, connection: Connection, args: IssuedCertificateArgs, opts: pulumi.ResourceOptions
    ) -> None:
        super().__init__(IssuedCertificateProvider(), name, connection.props() | vars(args), with_secret_outputs(opts))
