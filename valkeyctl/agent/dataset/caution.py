"""Where neither a Lease nor Sentinels decide, nobody stops a primary that can't be reached. So agents promote no other.

That one may take writes still, behind a cut network: only a person, who runs `up`, can tell.
"""

from __future__ import annotations

from collections.abc import Collection

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.knowledge import Knowledge
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.steps import Action, Promote
from valkeyctl.dataplane.replication.view import ReplicationView
from valkeyctl.dataplane.rounds import Blocked, Plan, Round, together
from valkeyctl.dataplane.view import Unreachable


def hold_back(
    what: Plan[Action], spec: ReplicationSpec, view: ReplicationView, dying: Collection[Member] = ()
) -> Plan[Action]:
    """The plan without a promotion, while a member that may be the primary doesn't answer. Pure.

    `dying`: those whose Pod is about to go, and whose server may still run.
    """
    if not isinstance(what, Round):
        return what
    heirs = [step for step in what.actions if isinstance(step, Promote)]
    unseen = _unseen(Knowledge(spec, view), dying) if heirs else []
    if not unseen:
        return what
    names = " and ".join(map(str, unseen))
    left = Blocked(
        f"{heirs[0].member} could be the primary, but {names} may still be it, and nobody could stop that: agents fail "
        "over only with `automaticFailover`",
        "Run `pulumi up`, which promotes it.",
        (heirs[0].member,),
    )
    blocked = together([left, *([what.blocked] if what.blocked else [])])
    actions = tuple(step for step in what.actions if step not in heirs)
    return Round(actions, what.waits, blocked) if actions or what.waits else blocked


def _unseen(k: Knowledge, dying: Collection[Member]) -> list[Member]:
    """Who doesn't answer, of those that are known to have been the primary; of all, where nothing is known of that.

    A Pod that is gone isn't among them: Kubernetes forgets none before its node has said that it ended.
    """
    known = {above for member, above in k.upstream_of.items() if above not in (None, member)}
    if k.spec.last_primary is not None:
        known.add(Member(0, k.spec.last_primary))
    silent = {member for member, outcome in k.view.missing.items() if isinstance(outcome, Unreachable)}
    silent |= k.view.missing.keys() & set(dying)
    return sorted(member for member in silent if not known or member in known)
