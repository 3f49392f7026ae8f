"""The child resources for `networking.tls.certificate.issuerRef`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pulumi
import pulumi_kubernetes as kubernetes

from valkeyctl.kube.labels import CERT_MANAGER_API
from valkeyctl.providers.certificate import IssuedCertificate, IssuedCertificateArgs

from ..args.networking import Tls
from ..manifests.metadata import NO_WAIT
from ..manifests.network.tls import certificate_spec
from .context import Children


def create_certificate(
    children: Children,
    tls: Tls | None,
    tls_input: pulumi.Input[Mapping[str, Any] | None],
    *,
    instance: str,
    architecture: str,
    timeout_s: pulumi.Input[int],
    allow_downtime: bool = False,
) -> list[pulumi.Resource]:
    """Create a cert-manager Certificate if `tls` has an issuer, and return what the Pods must wait for.

    `tls_input` is the result of `preflight_input`. See `IssuedCertificateArgs` for the keyword arguments.
    """
    if tls is None or tls.certificate.issuer_ref is None:
        return []
    name, namespace = tls.secret_of(instance), children.identity.namespace
    metadata: Any = children.identity.metadata(name, annotations=NO_WAIT)
    spec = pulumi.Output.all(tls_input, namespace).apply(lambda known: certificate_spec(known[0], known[1], metadata))
    certificate = kubernetes.apiextensions.CustomResource(
        name, CERT_MANAGER_API, "Certificate", metadata=metadata, spec=spec, opts=children.object_options()
    )
    # cert-manager would overwrite a foreign Secret, and never deletes its own. `Preflight` prevents both.
    children.preflight.add_object("v1", "Secret", name)
    args = IssuedCertificateArgs(
        namespace=namespace,
        instance=instance,
        architecture=architecture,
        tls=tls_input,
        timeout_s=timeout_s,
        allow_downtime=allow_downtime,
    )
    return [IssuedCertificate(name, children.access.connection, args, children.options(certificate))]
