"""The directives, volumes and mounts that follow from `networking.tls`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from valkeyctl.agent.env import SOCKET, Environment
from valkeyctl.dataplane.tls import CA_FILE, CERT_FILE, KEY_FILE
from valkeyctl.kube.labels import TLS_VOLUME

from ..args.networking import Tls

if TYPE_CHECKING:
    import pulumi
    from pulumi_kubernetes.core.v1 import VolumeArgsDict, VolumeMountArgsDict

    CredentialsInput = dict[str, pulumi.Input[str] | None]

#: Mount path of the certificates, which is the same in every container.
TLS_DIR = "/etc/valkey-tls"
#: The variable that enables TLS in the scripts and the agent, and gives them the path of the certificates.
ENVIRONMENT = {"VALKEY_TLS": TLS_DIR}
MOUNT: VolumeMountArgsDict = {"name": TLS_VOLUME, "mount_path": TLS_DIR, "read_only": True}


@dataclass(frozen=True)
class CertificateNames:
    """The DNS names that a certificate is checked against, without the namespace suffix.

    Attributes:
        members: Pod names, which it must cover, because `pulumi up`, the agents and cluster clients connect to them.
        services: Service names, which it should cover, because other clients may connect to them.
    """

    members: Sequence[str] = ()
    services: Sequence[str] = ()

    def extended_with(self, others: CertificateNames) -> CertificateNames:
        """Return the names of this object followed by those of `others`."""
        return CertificateNames([*self.members, *others.members], [*self.services, *others.services])


def volume(tls: Tls) -> VolumeArgsDict:
    """Return the Secret volume with the certificates, for `MOUNT`."""
    return {
        "name": TLS_VOLUME,
        "secret": {
            "secret_name": tls.certificate.secret_name,
            "items": [{"key": name, "path": name} for name in (CA_FILE, CERT_FILE, KEY_FILE)],
            "default_mode": 0o440,
        },
    }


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


def server_directives(port: int, *, cluster: bool) -> dict[str, str]:
    """Return the TLS directives of a server, with a Unix socket so that probes and the agent need no certificate."""
    return {
        **listener_directives(port),
        **({"tls-cluster": "yes"} if cluster else {}),
        "unixsocket": str(Environment.run / SOCKET),
        "unixsocketperm": "700",
    }


def credentials_with_tls(credentials: CredentialsInput, tls: Tls | None) -> CredentialsInput:
    """Return `credentials` with the name of the TLS Secret added under "tls", if TLS is enabled."""
    return {**credentials, "tls": tls.certificate.secret_name} if tls else credentials


def preflight_input(tls: Tls | None, names: CertificateNames) -> dict[str, Any] | None:
    """Return the `tls` input of `Preflight`, which checks the certificate before Pods start. None without TLS."""
    if tls is None:
        return None
    return {
        "secretName": tls.certificate.secret_name,
        "members": list(names.members),
        "services": list(names.services),
    }
