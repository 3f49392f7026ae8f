"""TLS checks: validity of the certificates, and changes of TLS mode or CA while servers run."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from enum import StrEnum

from valkeyctl.dataplane.connection.tls import Certificates, verify_certificates
from valkeyctl.dataplane.view import join_truncated
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import service_host
from valkeyctl.kube.secrets import mounted_certificates, read_certificates
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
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


PAUSE_FIRST_REMEDY = (
    "Revert the change. If the instance has `persistence`, apply `paused: true` first, and then make the change "
    "and resume in a later `pulumi up`. If it was never Ready, remove it from the program for one `pulumi up`. "
    "Otherwise create a new instance and copy the data."
)
_NEW_SET_REMEDY = (
    "Revert the change. Create a new set of Sentinels, and reference it from each instance when you change its `tls`."
)


class PodGroup(StrEnum):
    """The running Pods that a TLS change affects. The values are for display; compare with the members."""

    SERVERS = "the servers"
    OWN_SENTINELS = "the instance's Sentinels"
    SHARED_SENTINELS = "the Sentinels"


def refuse_incompatible_tls(ref: InstanceRef, secret: str, running: Iterable[Object], group: PodGroup) -> None:
    """Refuse to enable or disable TLS, or to switch to an untrusted CA, while Pods are running.

    `secret` is the desired certificate Secret, or "" for no TLS. `running` are the running Pods of `group`.
    Raises ChangeRefusedError or KubeError.

    Servers can reach each other, and `pulumi up` can reach them, only if all or none use TLS and their certificates are
    mutually trusted. A rollout that changed either would cut some of them off. The checks use the running Pods, because
    the previous update may have been interrupted.
    """
    api = kube_client(ref)
    mounted = {mounted_certificates(pod) for pod in running}
    refuse_tls_toggle(mounted, secret, group)
    for old_secret in mounted - {secret}:
        with suppress(SecretMissingError):  # A missing Secret is reported elsewhere.
            current, desired = (read_certificates(api, ref.namespace, name) for name in (old_secret, secret))
            refuse_untrusted_ca(current, desired, old_secret, group)


def refuse_tls_toggle(current: Collection[str], secret: str, group: PodGroup) -> None:
    """Raise ChangeRefusedError if TLS is enabled or disabled.

    `current` are the mounted Secrets, with "" for none. Pure.
    """
    if any(bool(old_secret) != bool(secret) for old_secret in current):
        raise ChangeRefusedError(
            f"cannot {'enable' if secret else 'disable'} TLS while {group} are running",
            cause="Pods with and without TLS cannot connect to each other during a rolling update",
            where="networking.tls",
            remedy=_NEW_SET_REMEDY if group is PodGroup.SHARED_SENTINELS else PAUSE_FIRST_REMEDY,
        )


def refuse_untrusted_ca(
    current: Certificates, desired: Certificates, name: str, group: PodGroup = PodGroup.SERVERS
) -> None:
    """Raise ChangeRefusedError unless the current and the desired certificates are trusted by each other's CA. Pure.

    `name` is the Secret that holds the `current` certificates.
    """
    if verify_certificates(desired).problem:
        return  # `check_certificates` reports this.
    if problem := verify_certificates(current).problem:
        raise ChangeRefusedError(
            f"{group} use the certificate in Secret '{name}', which is no longer usable",
            where=CONFIG_PATH,
            cause=problem,
            remedy="Renew the certificate in that Secret first, and wait two minutes for the Pods to load it.",
        )
    for verifier, peer in ((current, desired), (desired, current)):
        problem = verify_certificates(Certificates(verifier.ca_bundle, peer.certificate, peer.key)).problem
        if problem:
            raise ChangeRefusedError(
                f"the new certificate and the one that {group} use, in Secret '{name}', do not trust each other",
                where=CONFIG_PATH,
                cause=problem,
                remedy="Add both CAs to `ca.crt` in both Secrets first, and wait two minutes for the Pods to load "
                "them.",
            )
