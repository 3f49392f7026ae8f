"""Servers that run understand each other, and `up`, only while all speak TLS, or none, and trust one another.

By a roll some would be cut off. What counts is what runs: what was declared last may have come half way.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from enum import StrEnum

from valkeyctl.dataplane.fitness import judge
from valkeyctl.dataplane.tls import Certificates
from valkeyctl.kube.access import Object
from valkeyctl.kube.errors import SecretMissing
from valkeyctl.kube.secrets import mounted_certificates, read_certificates
from valkeyctl.lifecycle.changes import ChangeRefused
from valkeyctl.lifecycle.props import Place
from valkeyctl.lifecycle.session import api_of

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
