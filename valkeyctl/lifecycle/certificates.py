"""The certificates of servers that speak TLS are judged before any Pod is made with them."""

from __future__ import annotations

from collections.abc import Sequence

from valkeyctl.dataplane.fitness import judge
from valkeyctl.dataplane.report import few
from valkeyctl.kube.errors import SecretMissing
from valkeyctl.kube.secrets import read_certificates
from valkeyctl.lifecycle.changes import ChangeRefused
from valkeyctl.lifecycle.props import Place, Props
from valkeyctl.lifecycle.pulumi_compat import Engine
from valkeyctl.lifecycle.session import api_of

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
