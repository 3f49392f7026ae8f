"""Status records of members and Sentinels, and warnings about memory and certificates."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.progress import amount
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.tls import judge
from valkeyctl.dataplane.view import Condition, NodeView, Role, Status, few
from valkeyctl.kube.client import Api
from valkeyctl.kube.secrets import read_certificates

# ----------------------------------------------------------------------------------------------------------------------
# The rows of the tables in `valkeyctl status`.


@dataclass(frozen=True)
class MemberOverview:
    """One Pod and its server. `lag` is a replica's replication lag in bytes, or None if unknown."""

    pod: str
    role: str
    slots: str = ""
    lag: int | None = None
    keys: int | None = None
    node: str = ""
    zone: str = ""
    version: str = ""
    problem: str = ""


@dataclass(frozen=True)
class SentinelOverview:
    """One Sentinel. `node` and `zone` are "" if its Pod is unknown.

    Attributes:
        watches: The member (or address) that it considers the primary, or "" if it does not monitor the group.
        others: The number of other Sentinels that it knows, or None if it does not respond.
    """

    pod: str
    watches: str = ""
    others: int | None = None
    node: str = ""
    zone: str = ""
    version: str = ""
    problem: str = ""


# ----------------------------------------------------------------------------------------------------------------------
# The warning about primaries that reject writes because they have reached `maxmemory`.


def memory_conditions(seen: Iterable[object]) -> tuple[Condition, ...]:
    """Return a false MemoryLeft condition if a primary rejects writes for lack of memory, and otherwise ().

    `seen` is the result of querying each member. The condition is deliberately not part of the data plane's report: the
    instance still matches its spec, and the amount of data must not make `pulumi up` fail or detect drift.
    """
    full = [
        (server.member, server.memory)
        for server in seen
        if isinstance(server, NodeView | ServerView) and server.role is Role.PRIMARY
        if server.memory is not None and server.memory.refuses_writes
    ]
    if not full:
        return ()
    usage = few(
        f"{member} uses {amount(memory.counted, of=memory.limit)} of its `maxmemory`" for member, memory in full
    )
    message = (
        f"{usage}, and `{full[0][1].policy}` has it answer OOM to writes once that is full: declare more memory "
        "(`resources.limits.memory`, or `config.maxmemory`), or delete keys"
    )
    return (Condition("MemoryLeft", Status.FALSE, "MaxmemoryReached", message),)


# ----------------------------------------------------------------------------------------------------------------------
# The warning about TLS certificates. It checks the Secret; servers keep the certificates that they have loaded.


def certificate_conditions(api: Api, namespace: str, secret: str | None) -> tuple[Condition, ...]:
    """Return a false CertificateValid condition if the Secret's certificate is unusable or expires soon, else ()."""
    if not secret:
        return ()
    try:
        verdict = judge(read_certificates(api, namespace, secret))
    except ValkeyctlError:
        return ()  # Reported elsewhere if it prevents querying the servers.
    if verdict.problem:
        message = f"the certificate in Secret '{secret}' can't be used: {verdict.problem}. Renew it"
        return (Condition("CertificateValid", Status.FALSE, "Unfit", message),)
    if verdict.until:
        message = f"the certificate in Secret '{secret}' runs out on {verdict.until}. Renew it"
        return (Condition("CertificateValid", Status.FALSE, "RunsOut", message),)
    return ()
