"""The dynamic resource that waits for a cert-manager Certificate."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.props import CONNECTION_KEYS, changed, instance_ref_of
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.pulumi_compat import engine

_UPDATE_KEYS = ("namespace", "instance", "tls", *CONNECTION_KEYS)


class IssuedCertificateProvider(Provider):
    """The provider of IssuedCertificate. Pulumi pickles it by reference, so its import path must not change."""

    def on_check(self, olds: Props, news: Props) -> Props:
        """Validate a certificate that was issued for the same inputs, so that a preview reports a failed renewal."""
        from valkeyctl.operations.preflight.tls import check_certificates  # noqa: PLC0415

        if olds and not changed(olds, news, _UPDATE_KEYS):
            check_certificates(instance_ref_of(news), news["tls"], engine(), planning=True)
        return news

    def on_diff(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if the requested certificate differs."""
        return dynamic.DiffResult(changes=bool(changed(olds, news, _UPDATE_KEYS)))

    def on_create(self, props: Props) -> dynamic.CreateResult:
        """Wait for the certificate and validate it; see `on_update`."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}", self.on_update({}, props))

    def on_update(self, olds: Props, news: Props) -> Props:  # noqa: ARG002
        """Wait for the certificate, and run the checks that `Preflight` runs for an existing Secret. Read-only.

        Raises CertificateNotIssuedError, ChangeRefusedError, SecretMissingError, or API errors.
        """
        from valkeyctl.operations.preflight import conflicts  # noqa: PLC0415
        from valkeyctl.operations.preflight.cert_manager import wait_until_issued  # noqa: PLC0415
        from valkeyctl.operations.preflight.tls import check_certificates  # noqa: PLC0415

        ref = instance_ref_of(news)
        wait_until_issued(ref, str(news["tls"]["secretName"]), engine(), timeout_s=float(news["timeout_s"]))
        check_certificates(ref, news["tls"], engine(), planning=False)
        if not news.get("allow_downtime"):  # Otherwise `Downtime` stops the Pods that do not trust the CA.
            pods = conflicts.read_existing_pods(news)
            if conflict := conflicts.find_conflict({**news, "cluster_domain": news["tls"].get("clusterDomain")}, pods):
                raise conflicts.refusal(conflict, pods)
        return dict(news)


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
