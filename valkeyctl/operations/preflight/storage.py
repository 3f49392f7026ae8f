"""Storage checks: PVC growth, StorageClasses, and volumes left by a failed first update."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from valkeyctl.dataplane.model import member_of_host
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.errors import ApiForbidden, ApiInvalid
from valkeyctl.kube.labels import sentinel_set_name, status_name, workload_name
from valkeyctl.kube.ownership import PLURALS, Wanted, find
from valkeyctl.kube.status import read_status
from valkeyctl.operations.preflight.immutable import ChangeRefused, refuse_other_storage
from valkeyctl.operations.props import Place, Props
from valkeyctl.operations.session import api_of

# ----------------------------------------------------------------------------------------------------------------------
# What the volumes that there are take of the declared storage: the API server says it, to dry runs.
#
# Old inputs alone don't tell: they may be of an `up` whose change the API server refused, or lost with Pulumi's state.

#: The inputs that tell it, where it is declared, whose it is, and whether those are an instance's own Sentinels.
_STORAGES = (
    ("storage", "persistence", "its servers", False),
    ("sentinel_storage", "sentinel.persistence", "its Sentinels", True),
)
_CLAIM, _SET = "PersistentVolumeClaim", "StatefulSet"
#: What is said to who may only read, and by a webhook that takes no dry run. It tells nothing of the change.
_NO_ANSWER = re.compile("cannot patch resource|support dry run")


def as_volumes_have_it(place: Place, olds: Props, news: Props, objects: Collection[Wanted]) -> Props:
    """The old inputs, with the declared size wherever the volumes take it: they may never have had the old one.

    `objects`: all that the instance is made of. Errors: ChangeRefused where they can't grow as declared; the API's.
    """
    known = dict(olds)
    for key, where, _, of_sentinels in _STORAGES:
        before, after = olds.get(key), news.get(key)
        if not before or not after or int(before["bytes"]) == int(after["bytes"]):
            continue
        api, growth = api_of(place), int(after["bytes"]) - int(before["bytes"])
        there = find(api, place.namespace, [one for one in objects if one.kind == _CLAIM])
        refusal = _refusal_to_resize(api, _paths(place, there, _CLAIM, of_sentinels=of_sentinels), after, growth)
        if not refusal:
            known[key] = {**before, "size": after["size"], "bytes": after["bytes"]}
        elif growth > 0:
            if of_sentinels:
                _refuse_where_none_was_made(place, _paths(place, there, _CLAIM, of_sentinels=True), where)
            raise ChangeRefused(
                f"the volumes can't grow from {before['size']} to {after['size']}: {refusal}",
                where=f"{where}.size",
                remedy=f"Declare {before['size']} as before, or mend that first.",
            )
    return known


def _refuse_where_none_was_made(place: Place, claims: Sequence[str], where: str) -> None:
    """Says what to delete where the class could make no Sentinel's volume of the former size: a claim can't grow until
    it has one.

    Errors: ChangeRefused; the API's.
    """
    api = api_of(place)
    if any((api.get(path).get("status") or {}).get("phase") != "Pending" for path in claims):
        return
    named = " ".join(f"pvc/{path.rpartition('/')[2]}" for path in claims)
    raise ChangeRefused(
        "the volumes can't grow, since there are none: their class has made none of the former size",
        where=f"{where}.size",
        remedy=f"Run `kubectl -n {place.namespace} delete sts/{sentinel_set_name(place.instance)} {named}`, and then "
        "`pulumi up --refresh`, which makes them anew.",
    )


def refuse_other_than_there(place: Place, news: Props, there: Collection[Wanted]) -> None:
    """Refuses another storage than that of the StatefulSets and claims `there`, of which Pulumi has no state.

    It would write them as if they were new, and be refused half way. Errors: ChangeRefused; the API's.
    """
    api = api_of(place)
    outdated: list[str] = []
    for key, where, whose, of_sentinels in _STORAGES:
        declared = news.get(key) or None
        for path in _paths(place, there, _SET, of_sentinels=of_sentinels):
            templates = api.get(path)["spec"].get("volumeClaimTemplates")
            refuse_other_storage((declared or {}) if templates else None, declared, where, whose)
            if templates and declared and _refusal(api, path, {"volumeClaimTemplates": [_as(declared, templates[0])]}):
                outdated.append(path.rpartition("/")[2])
        if declared:
            _refuse_other_claims(place, _paths(place, there, _CLAIM, of_sentinels=of_sentinels), declared, where)
    if outdated:
        raise ChangeRefused(
            f"{', '.join(outdated)}: made for volumes of another size or class than is declared, which Kubernetes lets "
            "nobody change, and Pulumi has no state of it",
            where="persistence",
            remedy=f"Run `kubectl -n {place.namespace} delete sts {' '.join(outdated)} --cascade=orphan`, which leaves "
            "all Pods and volumes as they are, and then `pulumi up`, which makes it anew around them.",
        )


def refuse_without_last_primaries(place: Place, replicas: int, last: Mapping[str, str]) -> None:
    """Refuses an instance without servers that leaves out a member whose volume, which is there, has the newest data.

    `last`: the Pod of who was the primary last, by shard, `{"s0": "sessions-s0-1"}`. Nobody would wait for who isn't
    declared: an older copy would begin, or nobody could be elected. Where there are servers, the role moves before
    members go. Errors: ChangeRefused; the API's.
    """
    api = api_of(place)
    for pod in last.values():
        member = member_of_host(place.instance, pod)
        if member is None or member.ordinal <= replicas:
            continue
        claim, servers = f"data-{pod}", workload_name(place.instance, member.shard)
        if api.find(path_of("apps/v1", "statefulsets", place.namespace, servers)) is not None:
            continue
        if api.find(path_of("v1", PLURALS[_CLAIM], place.namespace, claim)) is None:
            continue
        raise ChangeRefused(
            f"{member} was the primary when the instance was destroyed, and its volume {claim} has the newest data: "
            f"with `replicas: {replicas}` an older copy would take its place",
            where="replicas",
            remedy=f"Declare `replicas: {member.ordinal}`. The `pulumi up` after that may have fewer: it moves the "
            "role first. To do without that data, delete the volume claim.",
        )


def _refuse_other_claims(place: Place, claims: Sequence[str], declared: Mapping[str, Any], where: str) -> None:
    for path in claims:
        if refusal := _refusal(api_of(place), path, _spec(declared)):
            raise ChangeRefused(
                f"a volume of this instance is there already, and can't become what is declared: {refusal}",
                where=where,
                remedy=f"Declare what it has: `kubectl -n {place.namespace} get pvc` shows that.",
            )


def _refusal_to_resize(api: Api, claims: Sequence[str], after: Mapping[str, Any], growth: int) -> str:
    """What the API server has against a new size of these claims, by `growth` bytes more for each; "" for nothing."""
    # Who may not ask is told of a growth by `up`; that volumes don't shrink is known without an answer.
    untold = "" if growth > 0 else "nobody says that they can shrink"
    refusals = (_refusal(api, path, _sized(after["size"]), untold=untold) for path in claims)
    if refusal := next(filter(None, refusals), ""):
        return refusal
    if growth <= 0 or len(claims) < 2:
        return ""
    # Each may fit into a quota where all of them don't: some would grow, and could never go back.
    together = _refusal(api, claims[0], _sized(str(int(after["bytes"]) + growth * (len(claims) - 1))))
    return together if "exceeded quota" in together else ""


def _refusal(api: Api, path: str, spec: Object, *, untold: str = "") -> str:
    """What the API server has against a change of an object's `spec`, which it doesn't make; "" for nothing, `untold`
    where it gives no answer.
    """
    try:
        api.merge(f"{path}?dryRun=All", {"spec": spec})
    except (ApiForbidden, ApiInvalid) as error:
        return untold if _NO_ANSWER.search(error.server_message) else error.what
    return ""


def _paths(place: Place, there: Collection[Wanted], kind: str, *, of_sentinels: bool) -> list[str]:
    """Where the objects of a kind are, either those of the instance's own Sentinels or those of its servers."""
    watchers = sentinel_set_name(place.instance)
    names = sorted(one.name for one in there if one.kind == kind and (watchers in one.name) is of_sentinels)
    version = "v1" if kind == _CLAIM else "apps/v1"
    return [path_of(version, PLURALS[kind], place.namespace, name) for name in names]


def _sized(size: str) -> Object:
    return {"resources": {"requests": {"storage": size}}}


def _spec(declared: Mapping[str, Any]) -> Object:
    named = declared.get("storageClassName")
    return {**_sized(declared["size"]), **({"storageClassName": named} if named else {})}


def _as(declared: Mapping[str, Any], template: Object) -> Object:
    """A claim template with what is declared: a class that isn't named must not be there."""
    kept = {key: value for key, value in template["spec"].items() if key != "storageClassName"}
    return {**template, "spec": {**kept, **_spec(declared)}}


# ----------------------------------------------------------------------------------------------------------------------
# Whether the Kubernetes cluster has the StorageClass that new volumes are to be of.
#
# Only ever a warning: volumes may have been made by hand under a name that no class has, and the class may be of the
# same program, and not there yet.

_DECLARED_UNDER = {"storage": "persistence", "sentinel_storage": "sentinel.persistence"}
_DEFAULT = ("storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class")


def missing_classes(api: Api, olds: Props, news: Props) -> Iterator[str]:
    """A line for each class that isn't there, by the properties of a `Preflight`; none for who may not list classes.

    Only reads, and only where volumes are declared that weren't before. Errors: those of the API.
    """
    new = {where: news[key] for key, where in _DECLARED_UNDER.items() if news.get(key) and not olds.get(key)}
    if not new:
        return
    try:
        classes = api.items(path_of("storage.k8s.io/v1", "storageclasses"))
    except ApiForbidden:
        return
    there = ", ".join(sorted(str(one["metadata"]["name"]) for one in classes)) or "none"
    for where, storage in new.items():
        if lacking := _lacking(str(storage.get("storageClassName") or ""), classes):
            yield (
                f"{where}.storageClassName: the Kubernetes cluster has no {lacking} (it has: {there}). Unless volumes "
                "were made for it by hand, the Pods will get none, and `pulumi up` will wait for them in vain."
            )


def _lacking(name: str, classes: Sequence[Object]) -> str:
    """What is missing, in words; "" for nothing. Without a name it takes the default class."""
    told = [one["metadata"] for one in classes]
    if name:
        return "" if any(one["name"] == name for one in told) else f"StorageClass '{name}'"
    has_default = any((one.get("annotations") or {}).get(mark) == "true" for one in told for mark in _DEFAULT)
    return "" if has_default else "default StorageClass, and none is named"


# ----------------------------------------------------------------------------------------------------------------------
# What a first `up` that failed has made to keep data on: it binds nobody, once that is gone.

#: What can't follow another storage, and kubectl's word for it.
_FIXED = {"StatefulSet": "sts", "PersistentVolumeClaim": "pvc"}


def refuse_what_stands(place: Place, objects: Collection[Wanted], refused: ChangeRefused) -> None:
    """Returns where a change of storage that was `refused` changes nothing that there is: the instance was never Ready,
    and what was made for it is gone.

    It takes a person to delete that: Pulumi would have to replace it, which `protect` forbids, and which leaves a claim
    with `Retain` as it is. Deleted by hand, it is found missing by the refresh, and made anew. `objects`: all that the
    instance is made of. Errors: `refused`, or in its place one that says what to delete; those of the API.
    """
    left = _left(place, objects)
    if left is None:
        raise refused
    if left:
        named = " ".join(f"{_FIXED[one.kind]}/{one.name}" for one in left)
        raise ChangeRefused(
            "another storage is declared than the first `pulumi up` began with, and what it made can't follow",
            where=refused.where,
            remedy="The instance was never Ready. If nothing is wanted that was written to it all the same, run "
            f"`kubectl -n {place.namespace} delete {named}`, and then `pulumi up --refresh`, which makes them anew.",
        )


def _left(place: Place, objects: Collection[Wanted]) -> Sequence[Wanted] | None:
    """The StatefulSets and claims that were made for an instance that was never Ready; None where it may have been.

    Not the claims that were there before: an instance of that name may have left its data on them.
    """
    api = api_of(place)
    status = read_status(api, place.namespace, place.instance)
    begun = api.find(path_of("v1", "configmaps", place.namespace, status_name(place.instance)))
    if status is None or status.formed or begun is None:
        return None
    there = find(api, place.namespace, [one for one in objects if one.kind in _FIXED])
    before = {one for one, item in there.items() if _made_at(item) < _made_at(begun)}
    # Servers that are older than the status: somebody has deleted the one that knew more.
    return None if any(one.kind == "StatefulSet" for one in before) else sorted(there.keys() - before)


def _made_at(item: Object) -> str:
    """To the second, in a form that sorts."""
    return str(item["metadata"].get("creationTimestamp") or "")
