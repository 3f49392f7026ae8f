"""TLS checks: validity of the certificates, and changes of TLS mode or CA while servers run."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from enum import StrEnum

from valkeyctl.dataplane.certificates import judge
from valkeyctl.dataplane.cluster.conditions import few
from valkeyctl.dataplane.tls import Certificates
from valkeyctl.kube.client import Object
from valkeyctl.kube.errors import SecretMissing
from valkeyctl.kube.secrets import mounted_certificates, read_certificates
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Place, Props
from valkeyctl.operations.session import api_of

# ----------------------------------------------------------------------------------------------------------------------
# The certificates of servers that speak TLS are judged before any Pod is made with them.

WHERE = "tls.secretName"
_FIT = (
    "It takes a PEM certificate for server and client authentication (`tls.crt`), its key without a password "
    "(`tls.key`), and the authority that has signed it (`ca.crt`)."
)


def look_at_certificates(place: Place, told: Props, engine: Engine, *, planning: bool) -> None:
    """Refuses certificates by which members wouldn't understand each other, or `up` wouldn't them; warns of others.

    `told`: `{"secretName": …, "members": names that have to be spoken for, "services": those that clients may ask
    for}`, the names without namespace. While `planning`, the Secret may still have to be made by the program itself.
    Errors: ChangeRefused, SecretMissing, those of the API.
    """
    secret, ending = str(told["secretName"]), f".{place.namespace}.svc"
    members, services = ([f"{name}{ending}" for name in told.get(kind) or ()] for kind in ("members", "services"))
    try:
        found = judge(read_certificates(api_of(place), place.namespace, secret), [*members, *services])
    except SecretMissing as error:
        if not planning:
            raise
        engine.warn(f"{error.where}: {error.what}. `pulumi up` needs it before the first Pod.")
        return
    lacking = [name for name in members if name in found.lacking]
    if found.problem or lacking:
        raise ChangeRefused(
            f"the certificate in Secret '{secret}' "
            + (f"can't be used: {found.problem}" if found.problem else f"doesn't speak for {few(lacking)}"),
            where=WHERE,
            remedy=_FIT if found.problem else f"Have it speak for {', '.join(map(repr, _patterns(members)))}.",
        )
    if strange := [name for name in services if name in found.lacking]:
        engine.warn(f"{WHERE}: clients that verify names will refuse {few(strange)}: the certificate lacks them")
    if found.refused_by_some:
        engine.warn(f"{WHERE}: applications on Python 3.13 or newer will refuse it: {found.refused_by_some}")
    if found.until:
        engine.warn(f"{WHERE}: the certificate in Secret '{secret}' runs out on {found.until}")


def _patterns(names: Sequence[str]) -> list[str]:
    """The fewest names to have in a certificate."""
    return list(dict.fromkeys(f"*.{name.partition('.')[2]}" for name in names))


# ----------------------------------------------------------------------------------------------------------------------
# Servers that run understand each other, and `up`, only while all speak TLS, or none, and trust one another.
#
# By a roll some would be cut off. What counts is what runs: what was declared last may have come half way.

_REST = (
    "Put it back as it was. An instance with `persistence` changes while it rests: declare `paused: true` first, and "
    "change both with the `pulumi up` after that. One that has never been Ready: take it out of the program for one "
    "`pulumi up`. For another, make a new instance and copy the data."
)
_ANOTHER_SET = "Put it back as it was. Make another set, and have the instances refer to that one when they change."


class PodGroup(StrEnum):
    """The running Pods that a TLS change affects. The values are for display; compare with the members."""

    SERVERS = "the servers"
    OWN_SENTINELS = "its Sentinels"
    SHARED_SENTINELS = "the Sentinels"


def refuse_other_language(place: Place, secret: str, running: Iterable[Object], who: PodGroup) -> None:
    """Refuses to bring or take TLS, or to change its authority, beside those who run. Errors: ChangeRefused, those of
    the API.

    `secret`: the declared certificates, "" for none. `running`: the Pods that run. `who`: their group.
    """
    api = api_of(place)
    former = {mounted_certificates(pod) for pod in running}
    refuse_change(former, secret, who)
    for one in former - {secret}:
        with suppress(SecretMissing):  # told elsewhere
            former_ones, declared = (read_certificates(api, place.namespace, name) for name in (one, secret))
            refuse_strangers(former_ones, declared, one, who)


def refuse_change(former: Collection[str], secret: str, who: PodGroup) -> None:
    """The same by the Secrets that Pods mount. Pure."""
    if any(bool(one) != bool(secret) for one in former):
        speaking = "speak no TLS, and it is declared" if secret else "speak TLS, and none is declared"
        raise ChangeRefused(
            f"{who} {speaking}: they can't change over one by one",
            where="tls",
            remedy=_ANOTHER_SET if who is PodGroup.SHARED_SENTINELS else _REST,
        )


def refuse_strangers(former: Certificates, declared: Certificates, name: str, who: PodGroup = PodGroup.SERVERS) -> None:
    """Refuses certificates that don't trust those that run, or aren't trusted by them. `name`: the Secret of these.
    Pure.
    """
    if judge(declared).problem:
        return  # told elsewhere
    if problem := judge(former).problem:
        raise ChangeRefused(
            f"{who} run with the certificate in Secret '{name}', which can't be used any more: {problem}",
            where="tls.secretName",
            remedy="Renew it in that Secret first, and give them two minutes to load it.",
        )
    for one, other in ((former, declared), (declared, former)):
        problem = judge(Certificates(one.authority, other.certificate, other.key)).problem
        if problem:
            raise ChangeRefused(
                f"{who} run with the certificates in Secret '{name}', and one of the two doesn't trust the other: "
                f"{problem}",
                where="tls.secretName",
                remedy="Put both authorities into `ca.crt` of both Secrets first, and give them two minutes.",
            )
