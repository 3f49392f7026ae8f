"""The `networking` key of an instance or a set of Sentinels."""

from __future__ import annotations

from pydantic import Field

from valkeyctl.dataplane.tls import CA_FILE, CERT_FILE, KEY_FILE

from .validation import Model, ObjectName


class Certificate(Model):
    """Source of the certificate that servers and Sentinels present."""

    secret_name: ObjectName = Field(
        description=f"Name of a Secret in the instance's namespace with `{CERT_FILE}`, `{KEY_FILE}` and `{CA_FILE}`. "
        "The certificate must allow server and client authentication, and cover the DNS names of the Pods and "
        "Services. Running servers reload a renewed certificate."
    )


class Tls(Model):
    """TLS settings. They apply to all connections: clients, replication, the cluster bus and Sentinels."""

    certificate: Certificate = Field(description="Source of the certificate.")


class Networking(Model):
    """Network settings of an instance or a set of Sentinels."""

    tls: Tls | None = Field(
        default=None,
        description="Makes servers and Sentinels accept only TLS. If omitted, traffic is not encrypted. Can be added "
        "or removed only while the instance is paused.",
    )
