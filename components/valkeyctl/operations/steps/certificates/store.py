"""The generated Secrets of a namespace, as the API server stores them."""

from collections.abc import Mapping
from dataclasses import dataclass

from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.connection.tls import CA_FILE
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.credential_writer import encode_data
from valkeyctl.kube.labels import CA_LABEL, generated_ca_name
from valkeyctl.kube.pods.discovery import SentinelDiscovery
from valkeyctl.kube.pods.workloads import name_of, template_of
from valkeyctl.kube.secrets import mounted_certificates
from valkeyctl.operations.steps.certificates.contents import CertificateAuthority, Data, parse_authority

CONFIG_PATH = "networking.tls.certificate.generate"


def ca_owner_of(secret: Object | None) -> str:
    """Return the instance or set of Sentinels whose CA has signed a generated certificate, or "" for any other."""
    labels: Mapping[str, str] = (secret and secret["metadata"].get("labels")) or {}
    return labels.get(CA_LABEL, "")


@dataclass(frozen=True)
class SecretStore:
    """The reads and writes of the generated Secrets. All methods may raise KubeError."""

    api: Api
    namespace: str

    def find(self, name: str) -> Object | None:
        """Return a Secret, or None."""
        return self.api.find(self._path(name))

    def find_authority(self, owner: str) -> CertificateAuthority | None:
        """Return the CA of an instance or a set of Sentinels, or None if it is missing or damaged."""
        return parse_authority(decode_data(self.find(generated_ca_name(owner))))

    def authority(self, owner: str) -> CertificateAuthority:
        """Return the CA like `find_authority`, but raise SecretMissingError instead of returning None."""
        if authority := self.find_authority(owner):
            return authority
        raise SecretMissingError(
            f"Secret '{generated_ca_name(owner)}' has no usable {CA_FILE} and key",
            where=CONFIG_PATH,
            remedy=f"Run `pulumi up` for {owner}, which generates a new CA.",
        )

    def signed_by(self, owner: str) -> list[Object]:
        """List the certificate Secrets of a CA: that of its owner, and those of the instances that share it."""
        return list(self.api.items(self._path(), {"labelSelector": f"{CA_LABEL}={owner}"}))

    def sentinels_ca_owner(self, set_name: str) -> str:
        """Return the owner of the generated CA of a set of Sentinels. Raises SecretMissingError if it has none."""
        for workload in SentinelDiscovery(self.api, self.namespace, set_name).workloads():
            mounted = mounted_certificates(template_of(workload))
            if mounted and (owner := ca_owner_of(self.find(mounted))):
                return owner
        raise SecretMissingError(
            f"the shared Sentinels {set_name} have no generated certificate",
            where=CONFIG_PATH,
            cause="an instance and its Sentinels need the same CA",
            remedy="Set `generate` on the owner of the Sentinels too, or give this instance a certificate of their CA.",
        )

    def write(self, name: str, existing: Object | None, data: Data, metadata: Object | None = None) -> Object:
        """Replace the data of a Secret, merge `metadata` into it, and return it. Creates it if `existing` is None.

        Raises ApiConflictError if the Secret has changed since `existing` was read.
        """
        metadata = metadata or {}
        if existing is None:
            secret = {"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": encode_data(data)}
            return self.api.create(self._path(), {**secret, "metadata": {**metadata, "name": name}})
        patch = {
            "metadata": {**metadata, "resourceVersion": existing["metadata"]["resourceVersion"]},
            "data": dict.fromkeys(decode_data(existing)) | encode_data(data),
        }
        return self.api.merge(self._path(name_of(existing)), patch)

    def _path(self, name: str | None = None) -> str:
        return path_of("v1", "secrets", self.namespace, name)
