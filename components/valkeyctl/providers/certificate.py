"""The dynamic resources that wait for a cert-manager Certificate, and that generate a certificate."""

from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.check.conflicts import await_issued_certificate
from valkeyctl.operations.check.network.tls import check_issued_certificate
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, changed, is_unknown
from valkeyctl.operations.steps.certificates.issuer import Issuer
from valkeyctl.operations.steps.certificates.store import SecretStore
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.run import Request


class IssuedCertificateProvider(Provider):
    """The provider of IssuedCertificate. Pulumi pickles it by reference, so its import path must not change."""

    update_keys = ("namespace", "instance", "tls", *CONNECTION_KEYS)

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Validate the existing certificate if no input has changed, so that a preview reports a failed renewal."""
        if olds and not changed(olds, news, self.update_keys):
            change = Change.of(olds, news, request.engine)
            check_issued_certificate(change)
        return news

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Wait for the certificate and validate it. Read-only. Raises like `await_issued_certificate`."""
        await_issued_certificate(Change.of(olds, news, request.engine))
        return news


class GeneratedCertificateProvider(Provider):
    """The provider of GeneratedCertificate. Pulumi pickles it by reference, so its import path must not change."""

    update_keys = ("namespace", "instance", "tls", "owner", "labels", *CONNECTION_KEYS)

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        """Report a change if an input changed or a Secret is outdated. Only warns if the API request fails."""
        result = super().on_diff(olds, news, request)
        if is_unknown(news):
            return result
        try:
            for line in _issuer(olds, news, request).planned_changes():
                request.engine.log_planned(line)
                result.changes = True
        except ValkeyctlError as error:
            request.engine.warn(str(error))
        return result

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Issue and rotate the certificates. Idempotent and resumable. Raises like `Issuer.reconcile`."""
        _issuer(olds, news, request).reconcile()
        return news

    def on_delete(self, props: Props, request: Request) -> None:
        """Delete the Secrets unless they have another owner. Idempotent."""
        _issuer({}, props, request).delete()


def _issuer(olds: Props, news: Props, request: Request) -> Issuer:
    inputs = Change.of(olds, news, request.engine).new
    tls = inputs.tls
    assert tls and tls.generated  # noqa: S101, PT018 - the resource exists only with these inputs
    store = SecretStore(inputs.retrying_api, inputs.namespace)
    return Issuer(inputs, tls, tls.generated, news["labels"], store, request.engine)
