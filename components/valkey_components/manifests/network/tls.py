"""The directives, volumes, mounts and cert-manager Certificate that follow from `networking.tls`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from valkeyctl.agent.env import CERTIFICATE_USER_VARIABLE, CLIENT_CAS_VARIABLE, SOCKET, Environment
from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE
from valkeyctl.kube.labels import TLS_VOLUME, service_host
from valkeyctl.operations.inputs.instance import ClientCaInputs, GeneratedInputs, TlsInputs

from ...args.networking import Networking
from ...args.networking.tls import MAX_COMMON_NAME, ClientAuthMode, ClientCa, Tls

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import VolumeArgsDict, VolumeMountArgsDict, VolumeProjectionArgsDict

#: Mount path of the certificates, which is the same in every container.
TLS_DIR = "/etc/valkey-tls"
#: The variable that enables TLS in the scripts and the agent, and gives them the path of the certificates.
ENVIRONMENT = {"VALKEY_TLS": TLS_DIR}
MOUNT: VolumeMountArgsDict = {"name": TLS_VOLUME, "mount_path": TLS_DIR, "read_only": True}
_CLIENT_CAS_VOLUME = "tls-client-cas"
_CLIENT_CAS_DIR = "/etc/valkey-client-cas"


@dataclass(frozen=True)
class CertificateNames:
    """The DNS names that a certificate is checked against, without the namespace suffix.

    Attributes:
        members: Pod names, which it must cover, because `pulumi up`, the agents and cluster clients connect to them.
        services: Service names, which it should cover, because other clients may connect to them.
        external: The complete names for clients outside Kubernetes, which it should cover.
    """

    members: Sequence[str] = ()
    services: Sequence[str] = ()
    external: Sequence[str] = ()

    def extended_with(self, others: CertificateNames) -> CertificateNames:
        """Return the names of this object followed by those of `others`."""
        return CertificateNames(
            [*self.members, *others.members], [*self.services, *others.services], [*self.external, *others.external]
        )


def volume(secret: str) -> VolumeArgsDict:
    """Return the Secret volume with the certificates, for `MOUNT`."""
    return {
        "name": TLS_VOLUME,
        "secret": {
            "secret_name": secret,
            "items": [{"key": name, "path": name} for name in (CA_FILE, CERT_FILE, KEY_FILE)],
            "default_mode": 0o440,
        },
    }


def client_auth_variables(tls: Tls | None, *, logs_in: bool) -> dict[str, str]:
    """Return the variables for `clientAuth` of the container that writes the settings. Sentinels log nobody in."""
    values: dict[str, str] = {}
    if tls and tls.client_auth.ca:
        values[CLIENT_CAS_VARIABLE] = _CLIENT_CAS_DIR
    if tls and tls.client_auth.certificate_user and logs_in:
        values[CERTIFICATE_USER_VARIABLE] = tls.client_auth.certificate_user
    return values


def client_ca_mounts(tls: Tls | None) -> list[VolumeMountArgsDict]:
    """Return the mount of `client_ca_volumes`, if there is one."""
    if tls is None or not tls.client_auth.ca:
        return []
    return [{"name": _CLIENT_CAS_VOLUME, "mount_path": _CLIENT_CAS_DIR, "read_only": True}]


def client_ca_volumes(tls: Tls | None) -> list[VolumeArgsDict]:
    """Return the volume with the file `<index>.crt` for each entry of `clientAuth.ca`, if there are any."""
    if tls is None or not tls.client_auth.ca:
        return []
    sources = [_projection(_client_ca(entry), f"{index}.crt") for index, entry in enumerate(tls.client_auth.ca)]
    return [{"name": _CLIENT_CAS_VOLUME, "projected": {"sources": sources, "default_mode": 0o440}}]


def _projection(source: ClientCaInputs, path: str) -> VolumeProjectionArgsDict:
    # Optional, so that a deleted source locks out its clients, but keeps no server from starting.
    reference: Any = {"name": source.name, "items": [{"key": source.key, "path": path}], "optional": True}
    return {"secret": reference} if source.kind == "Secret" else {"config_map": reference}


def _client_ca(entry: ClientCa) -> ClientCaInputs:
    if entry.secret_name is not None:
        return ClientCaInputs("Secret", entry.secret_name, entry.key)
    return ClientCaInputs("ConfigMap", str(entry.config_map_name), entry.key)


def listener_directives(port: int) -> dict[str, str]:
    """Return the directives that make a server or Sentinel accept only TLS on `port`, and use TLS for replication."""
    return {
        "port": "0",
        "tls-port": str(port),
        "tls-cert-file": f"{TLS_DIR}/{CERT_FILE}",
        "tls-key-file": f"{TLS_DIR}/{KEY_FILE}",
        "tls-ca-cert-file": f"{TLS_DIR}/{CA_FILE}",
        "tls-replication": "yes",
    }


def client_auth_directive(mode: ClientAuthMode) -> dict[str, str]:
    """Return the directive that makes a server or Sentinel request or require client certificates."""
    return {"tls-auth-clients": {"none": "no", "optional": "optional", "required": "yes"}[mode]}


def server_directives(port: int, *, cluster: bool) -> dict[str, str]:
    """Return the TLS directives of a server, with a Unix socket so that probes and the agent need no certificate."""
    return {
        **listener_directives(port),
        **({"tls-cluster": "yes"} if cluster else {}),
        "unixsocket": str(Environment.run / SOCKET),
        "unixsocketperm": "770",
    }


def preflight_input(networking: Networking, owner: str, names: CertificateNames) -> TlsInputs | None:
    """Return the `tls` input of `Preflight` for the instance or set of Sentinels `owner`. None without TLS."""
    if networking.tls is None:
        return None
    certificate = networking.tls.certificate
    return TlsInputs(
        secret_name=networking.tls.secret_of(owner),
        issuer=certificate.issuer_ref.model_dump() if certificate.issuer_ref else None,
        cluster_domain=networking.cluster_domain,
        members=tuple(names.members),
        services=tuple(names.services),
        external=(*names.external, *(certificate.dns_names or ())),
        generated=_generated_input(networking.tls),
        client_cas=tuple(map(_client_ca, networking.tls.client_auth.ca)) or None,
    )


def _generated_input(tls: Tls) -> GeneratedInputs | None:
    generate = tls.certificate.generate
    if generate is None:
        return None
    return GeneratedInputs(
        rotate=generate.rotate,
        rotate_ca=generate.rotate_ca,
        overlap_s=generate.overlap_s,
        certificate_user=tls.client_auth.certificate_user or "",
    )


def certificate_spec(tls: TlsInputs, namespace: str, metadata: Mapping[str, Any]) -> dict[str, Any]:
    """Return the spec of a cert-manager Certificate for the result of `preflight_input`. Its Secret gets `metadata`.

    Wildcards cover the Pods, so that scaling needs no new certificate.
    """
    services = [*tls.services, *(f"*.{name.partition('.')[2]}" for name in tls.members)]
    hosts = [service_host(name, namespace, domain) for domain in (None, tls.cluster_domain) for name in services]
    return {
        "secretName": tls.secret_name,
        "secretTemplate": metadata,
        "issuerRef": tls.issuer,
        # Some issuers, such as Vault, require a common name by default.
        **({"commonName": hosts[0]} if len(hosts[0]) <= MAX_COMMON_NAME else {}),
        "dnsNames": list(dict.fromkeys([*hosts, *tls.external])),
        # Members and Sentinels present the same certificate as clients of each other.
        "usages": ["digital signature", "key encipherment", "server auth", "client auth"],
        "privateKey": {"rotationPolicy": "Always"},
    }
