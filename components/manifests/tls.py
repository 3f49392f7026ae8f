"""TLS spec keys, and the directives, volumes and mounts that follow from them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from pydantic import Field

from valkeyctl.agent.env import SOCKET, Environment
from valkeyctl.dataplane.tls import AUTHORITY, CERTIFICATE, KEY
from valkeyctl.kube.labels import TLS_VOLUME

from ..args.validation import Model, ObjectName

if TYPE_CHECKING:
    import pulumi
    from pulumi_kubernetes.core.v1 import VolumeArgsDict, VolumeMountArgsDict

    Reference = dict[str, pulumi.Input[str] | None]

#: Where the certificates are mounted, in every container that has them.
TLS_DIR = "/etc/valkey-tls"
#: What tells scripts and agents that the servers speak TLS, and where the certificates are.
ENVIRONMENT = {"VALKEY_TLS": TLS_DIR}
MOUNT: VolumeMountArgsDict = {"name": TLS_VOLUME, "mount_path": TLS_DIR, "read_only": True}


@dataclass(frozen=True)
class Certified:
    """Whom certificates have to speak for, without namespace: `members` are who is asked by `up`, by agents and by
    clients of a cluster; `services` those that other clients may ask.
    """

    members: Sequence[str] = ()
    services: Sequence[str] = ()

    def beside(self, others: Certified) -> Certified:
        """All of both."""
        return Certified([*self.members, *others.members], [*self.services, *others.services])


class Tls(Model):
    """TLS on every connection: those of clients, of replicas, among the nodes of a cluster, and to Sentinels."""

    secret_name: ObjectName = Field(
        description=f"Name of a Secret in the instance's namespace with `{CERTIFICATE}`, `{KEY}` and `{AUTHORITY}`, "
        "as created by cert-manager. The certificate must allow server and client authentication, and cover the DNS "
        "names of the Pods and Services. Running servers reload a renewed certificate."
    )


def volume(tls: Tls) -> VolumeArgsDict:
    """The volume with the certificates, for `MOUNT`."""
    return {
        "name": TLS_VOLUME,
        "secret": {
            "secret_name": tls.secret_name,
            "items": [{"key": name, "path": name} for name in (AUTHORITY, CERTIFICATE, KEY)],
            "default_mode": 0o440,
        },
    }


def listening(port: int) -> dict[str, str]:
    """The settings of a server or a Sentinel that listens for TLS alone, and speaks it to all others."""
    return {
        "port": "0",
        "tls-port": str(port),
        "tls-cert-file": f"{TLS_DIR}/{CERTIFICATE}",
        "tls-key-file": f"{TLS_DIR}/{KEY}",
        "tls-ca-cert-file": f"{TLS_DIR}/{AUTHORITY}",
        "tls-replication": "yes",
    }


def of_a_server(port: int, *, cluster: bool) -> dict[str, str]:
    """The same of a server, with a socket for probes and the agent: they mustn't depend on certificates."""
    return {
        **listening(port),
        **({"tls-cluster": "yes"} if cluster else {}),
        "unixsocket": str(Environment.run / SOCKET),
        "unixsocketperm": "700",
    }


def known(credentials: Reference, tls: Tls | None) -> Reference:
    """Where to find how to sign in, with where to find how to make sure of the server."""
    return {**credentials, "tls": tls.secret_name} if tls else credentials


def to_check(tls: Tls | None, certified: Certified) -> dict[str, Any] | None:
    """What the lifecycle looks at before any Pod is made; None without TLS."""
    if tls is None:
        return None
    return {
        "secretName": tls.secret_name,
        "members": list(certified.members),
        "services": list(certified.services),
    }
