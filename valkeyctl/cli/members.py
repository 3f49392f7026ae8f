"""Status records of members and Sentinels, and warnings about memory and certificates."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from valkeyctl.dataplane.certificates import judge
from valkeyctl.dataplane.cluster.conditions import Condition, Status, few
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.progress import amount
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.view import NodeView, Role
from valkeyctl.kube.client import Api
from valkeyctl.kube.secrets import read_certificates

# ----------------------------------------------------------------------------------------------------------------------
# What is told of one Pod of an instance, for `valkeyctl status`: frozen records.


@dataclass(frozen=True)
class MemberOverview:
    """One Pod and its server. `lag` is how many bytes of its primary's stream a replica lacks; None where unknown."""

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
    """One Sentinel. `watches`: the member that it takes for the primary, "" where it monitors the dataset not at all.

    `others`: how many other Sentinels it knows, None where it doesn't answer. `node` and `zone` are "" also where its
    Pod isn't known.
    """

    pod: str
    watches: str = ""
    others: int | None = None
    node: str = ""
    zone: str = ""
    version: str = ""
    problem: str = ""


# ----------------------------------------------------------------------------------------------------------------------
# Whether servers refuse writes for want of memory, while all else is well: for `valkeyctl status`. Pure.


def memory_conditions(seen: Iterable[object]) -> tuple[Condition, ...]:
    """Only where a primary has none left. `seen`: what asking each member has shown.

    It is no part of a report: the instance is as declared, and no `up` is to fail, or to find drift, because of keys.
    """
    full = [
        (one.member, one.memory)
        for one in seen
        if isinstance(one, NodeView | ServerView) and one.role is Role.PRIMARY
        if one.memory is not None and one.memory.refuses_writes
    ]
    if not full:
        return ()
    used = few(f"{member} uses {amount(memory.counted, of=memory.limit)} of its `maxmemory`" for member, memory in full)
    told = (
        f"{used}, and `{full[0][1].policy}` has it answer OOM to writes once that is full: declare more memory "
        "(`resources.limits.memory`, or `config.maxmemory`), or delete keys"
    )
    return (Condition("MemoryLeft", Status.FALSE, "MaxmemoryReached", told),)


# ----------------------------------------------------------------------------------------------------------------------
# What `status` says of an instance's certificates. Servers keep those that they have loaded.


def certificate_conditions(api: Api, namespace: str, secret: str | None) -> tuple[Condition, ...]:
    """CertificateValid, where the Secret's are unfit or run out soon; nothing where all is well, or there are none."""
    if not secret:
        return ()
    try:
        found = judge(read_certificates(api, namespace, secret))
    except ValkeyctlError:
        return ()  # told where it keeps the servers from being asked
    if found.problem:
        told = f"the certificate in Secret '{secret}' can't be used: {found.problem}. Renew it"
        return (Condition("CertificateValid", Status.FALSE, "Unfit", told),)
    if found.until:
        told = f"the certificate in Secret '{secret}' runs out on {found.until}. Renew it"
        return (Condition("CertificateValid", Status.FALSE, "RunsOut", told),)
    return ()
