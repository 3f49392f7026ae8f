"""TLS checks: validity of the certificates, and changes of TLS mode or CA while servers run."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from enum import StrEnum

from valkeyctl.dataplane.tls import Certificates, judge
from valkeyctl.dataplane.view import few
from valkeyctl.kube.client import Object
from valkeyctl.kube.errors import SecretMissing
from valkeyctl.kube.secrets import mounted_certificates, read_certificates
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Place, Props
from valkeyctl.operations.session import api_of

# ----------------------------------------------------------------------------------------------------------------------
# Validation of the certificates, before any Pod is created with them.

WHERE = "tls.secretName"
_CERTIFICATE_REMEDY = (
    "It takes a PEM certificate for server and client authentication (`tls.crt`), its key without a password "
    "(`tls.key`), and the authority that has signed it (`ca.crt`)."
)


def look_at_certificates(place: Place, told: Props, engine: Engine, *, planning: bool) -> None:
    """Refuse a certificate that members or `pulumi up` could not use, and warn about lesser problems.

    Raises ChangeRefused, SecretMissing or another KubeError.

    Args:
        told: A map of `secretName`, the host names that the certificate must cover (`members`), and those that clients
            may use (`services`). The names exclude the namespace suffix.
        planning: Whether a missing Secret is only a warning, because the program may still create it.
    """
    secret, suffix = str(told["secretName"]), f".{place.namespace}.svc"
    members, services = ([f"{name}{suffix}" for name in told.get(kind) or ()] for kind in ("members", "services"))
    try:
        result = judge(read_certificates(api_of(place), place.namespace, secret), [*members, *services])
    except SecretMissing as error:
        if not planning:
            raise
        engine.warn(f"{error.where}: {error.problem}. `pulumi up` needs it before the first Pod.")
        return
    missing_members = [name for name in members if name in result.lacking]
    if result.problem or missing_members:
        raise ChangeRefused(
            f"the certificate in Secret '{secret}' "
            + (f"can't be used: {result.problem}" if result.problem else f"doesn't speak for {few(missing_members)}"),
            where=WHERE,
            remedy=_CERTIFICATE_REMEDY
            if result.problem
            else f"Have it speak for {', '.join(map(repr, _wildcard_names(members)))}.",
        )
    if missing_services := [name for name in services if name in result.lacking]:
        engine.warn(
            f"{WHERE}: clients that verify names will refuse {few(missing_services)}: the certificate lacks them"
        )
    if result.refused_by_some:
        engine.warn(f"{WHERE}: applications on Python 3.13 or newer will refuse it: {result.refused_by_some}")
    if result.until:
        engine.warn(f"{WHERE}: the certificate in Secret '{secret}' runs out on {result.until}")


def _wildcard_names(names: Sequence[str]) -> list[str]:
    """Return the fewest wildcard names that cover `names`."""
    return list(dict.fromkeys(f"*.{name.partition('.')[2]}" for name in names))


# ----------------------------------------------------------------------------------------------------------------------
# TLS changes on a running instance.
#
# Servers can reach each other, and `pulumi up` can reach them, only if all or none use TLS and their certificates are
# mutually trusted. A rollout that changed either would cut some of them off. The checks use the running Pods, because
# the previous update may have been interrupted.

_PAUSE_FIRST_REMEDY = (
    "Put it back as it was. An instance with `persistence` changes while it rests: declare `paused: true` first, and "
    "change both with the `pulumi up` after that. One that has never been Ready: take it out of the program for one "
    "`pulumi up`. For another, make a new instance and copy the data."
)
_NEW_SET_REMEDY = "Put it back as it was. Make another set, and have the instances refer to that one when they change."


class PodGroup(StrEnum):
    """The running Pods that a TLS change affects. The values are for display; compare with the members."""

    SERVERS = "the servers"
    OWN_SENTINELS = "its Sentinels"
    SHARED_SENTINELS = "the Sentinels"


def refuse_other_language(place: Place, secret: str, running: Iterable[Object], who: PodGroup) -> None:
    """Refuse to enable or disable TLS, or to switch to an untrusted CA, while Pods are running.

    `secret` is the desired certificate Secret, or "" for no TLS. `running` are the running Pods of the group `who`.
    Raises ChangeRefused or KubeError.
    """
    api = api_of(place)
    mounted = {mounted_certificates(pod) for pod in running}
    refuse_change(mounted, secret, who)
    for old_secret in mounted - {secret}:
        with suppress(SecretMissing):  # A missing Secret is reported elsewhere.
            current, declared = (read_certificates(api, place.namespace, name) for name in (old_secret, secret))
            refuse_strangers(current, declared, old_secret, who)


def refuse_change(former: Collection[str], secret: str, who: PodGroup) -> None:
    """Raise ChangeRefused if TLS is enabled or disabled. `former` are the mounted Secrets, with "" for none. Pure."""
    if any(bool(old_secret) != bool(secret) for old_secret in former):
        mismatch = "speak no TLS, and it is declared" if secret else "speak TLS, and none is declared"
        raise ChangeRefused(
            f"{who} {mismatch}: they can't change over one by one",
            where="tls",
            remedy=_NEW_SET_REMEDY if who is PodGroup.SHARED_SENTINELS else _PAUSE_FIRST_REMEDY,
        )


def refuse_strangers(former: Certificates, declared: Certificates, name: str, who: PodGroup = PodGroup.SERVERS) -> None:
    """Raise ChangeRefused unless the current and the desired certificates are trusted by each other's CA. Pure.

    `name` is the Secret that holds the current (`former`) certificates.
    """
    if judge(declared).problem:
        return  # `look_at_certificates` reports this.
    if problem := judge(former).problem:
        raise ChangeRefused(
            f"{who} run with the certificate in Secret '{name}', which can't be used any more: {problem}",
            where="tls.secretName",
            remedy="Renew it in that Secret first, and give them two minutes to load it.",
        )
    for verifier, peer in ((former, declared), (declared, former)):
        problem = judge(Certificates(verifier.authority, peer.certificate, peer.key)).problem
        if problem:
            raise ChangeRefused(
                f"{who} run with the certificates in Secret '{name}', and one of the two doesn't trust the other: "
                f"{problem}",
                where="tls.secretName",
                remedy="Put both authorities into `ca.crt` of both Secrets first, and give them two minutes.",
            )
