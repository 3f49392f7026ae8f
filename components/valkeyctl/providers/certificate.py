"""The dynamic resource that waits for a cert-manager Certificate."""

from valkeyctl.operations.check.conflicts import await_issued_certificate
from valkeyctl.operations.check.network.tls import check_issued_certificate
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, changed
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
