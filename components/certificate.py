"""The child resources for `networking.tls.certificate.issuerRef`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import pulumi
import pulumi_kubernetes as kubernetes

from valkeyctl.kube.labels import CERT_MANAGER_API
from valkeyctl.providers import IssuedCertificate, Preflight

from .args.instance import Location
from .args.networking import Tls
from .inputs import Inputs
from .manifests.network.tls import certificate_spec
from .provider import KubernetesAccess, child_options

if TYPE_CHECKING:
    from pulumi_kubernetes.meta.v1 import ObjectMetaArgsDict

KIND = "Certificate"


def certificate_objects(tls: Tls | None, owner: str) -> list[tuple[str, str, str]]:
    """Return the API version, kind and name of the Certificate of `owner` and of its Secret, if it has one.

    cert-manager would overwrite a foreign Secret, and never deletes its own. `Preflight` prevents both.
    """
    if tls is None or tls.certificate.issuer_ref is None:
        return []
    return [(CERT_MANAGER_API, KIND, tls.secret_of(owner)), ("v1", "Secret", tls.secret_of(owner))]


def create_certificate(
    component: pulumi.Resource,
    preflight: Preflight,
    access: KubernetesAccess,
    inputs: Inputs[Location],
    *,
    name: str,
    tls: Callable[[], dict[str, Any] | None],
    metadata: ObjectMetaArgsDict,
    instance: str,
    architecture: str,
    timeout_s: pulumi.Input[int],
) -> IssuedCertificate:
    """Create a cert-manager Certificate, and return the resource that waits for it.

    `tls` returns the result of `preflight_input`, with an issuer. See `IssuedCertificate` for the last three arguments.
    """
    namespace, tls_input = inputs.spec.namespace, inputs.derive(tls)
    certificate = kubernetes.apiextensions.CustomResource(
        name,
        api_version=CERT_MANAGER_API,
        kind=KIND,
        metadata=dict[str, Any](metadata),  # pyright: ignore[reportArgumentType] - the SDK also accepts a map
        spec=pulumi.Output.all(tls_input, namespace).apply(
            lambda known: certificate_spec(known[0], known[1], metadata)
        ),
        opts=child_options(component, preflight, provider=access.objects),
    )
    return IssuedCertificate(
        name,
        connection=access.connection,
        namespace=namespace,
        instance=instance,
        architecture=architecture,
        tls=tls_input,
        timeout_s=timeout_s,
        opts=child_options(component, certificate),
    )
