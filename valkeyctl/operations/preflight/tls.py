"""TLS checks: the validity of a certificate, and the mutual trust of two."""

from __future__ import annotations

from collections.abc import Sequence

from valkeyctl.dataplane.connection.tls import Certificates, verify_certificates
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.view import join_truncated
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.labels import service_host
from valkeyctl.kube.secrets import read_certificates
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.props import InstanceRef, Props
from valkeyctl.operations.session import kube_client

CONFIG_PATH = "networking.tls.certificate"
_CERTIFICATE_REMEDY = (
    "Provide a PEM certificate for server and client authentication (`tls.crt`), its unencrypted key (`tls.key`), and "
    "the CA that signed it (`ca.crt`)."
)


def check_certificates(ref: InstanceRef, tls: Props, engine: Engine, *, planning: bool) -> None:
    """Refuse a certificate that members or `pulumi up` could not use, and warn about lesser problems.

    Raises ChangeRefusedError, SecretMissingError or another KubeError.

    Args:
        tls: A map of `secretName`, the host names that the certificate must cover (`members`), and those that clients
            may use (`services`). These names exclude the namespace and `clusterDomain`. `external` has the complete
            names for clients outside Kubernetes.
        planning: Whether a missing Secret is only a warning, because the program may still create it.
    """
    secret, domain = str(tls["secretName"]), tls.get("clusterDomain")
    members, services = (
        [service_host(name, ref.namespace, domain) for name in tls.get(kind) or ()] for kind in ("members", "services")
    )
    if not tls.get("issuerRef"):  # Otherwise cert-manager is about to add any missing names.
        services += tls.get("external") or ()
    try:
        result = verify_certificates(read_certificates(kube_client(ref), ref.namespace, secret), [*members, *services])
    except SecretMissingError as error:
        if not planning:
            raise
        engine.warn(f"{error.where}: {error.problem}. It must exist before `pulumi up` creates the first Pod.")
        return
    if result.problem:
        raise ChangeRefusedError(
            f"the certificate in Secret '{secret}' is not usable",
            where=CONFIG_PATH,
            cause=result.problem,
            remedy=_CERTIFICATE_REMEDY,
        )
    if missing_members := [name for name in members if name in result.missing_names]:
        raise ChangeRefusedError(
            f"the certificate in Secret '{secret}' is not valid for {join_truncated(missing_members)}",
            where=CONFIG_PATH,
            remedy=f"Add {', '.join(map(repr, _wildcard_names(members)))} to its subject alternative names.",
        )
    if missing_services := [name for name in services if name in result.missing_names]:
        engine.warn(
            f"{CONFIG_PATH}: the certificate is not valid for {join_truncated(missing_services)}; "
            "clients that verify host names "
            "will reject it"
        )
    if result.strict_problem:
        engine.warn(
            f"{CONFIG_PATH}: clients on Python 3.13 or later will reject the certificate: {result.strict_problem}"
        )
    if result.expires_at:
        engine.warn(f"{CONFIG_PATH}: the certificate in Secret '{secret}' expires on {result.expires_at}")


def _wildcard_names(names: Sequence[str]) -> list[str]:
    """Return the fewest wildcard names that cover `names`."""
    return list(dict.fromkeys(f"*.{name.partition('.')[2]}" for name in names))


def trust_problem(current: Certificates, desired: Certificates, name: str) -> str:
    """Return why the current and the desired certificates are not trusted by each other's CA, or "". Pure.

    Raises ChangeRefusedError if the `current` ones, which are in the Secret `name`, are not usable any more.
    """
    if verify_certificates(desired).problem:
        return ""  # `check_certificates` reports this.
    if problem := verify_certificates(current).problem:
        raise ChangeRefusedError(
            f"the running Pods use the certificate in Secret '{name}', which is no longer usable",
            where=CONFIG_PATH,
            cause=problem,
            remedy="Renew the certificate in that Secret first, and wait two minutes for the Pods to load it.",
        )
    for verifier, peer in ((current, desired), (desired, current)):
        if problem := verify_certificates(Certificates(verifier.ca_bundle, peer.certificate, peer.key)).problem:
            return problem
    return ""
