"""The record of the lockout, which keeps clients from a partial dataset, in the desired-state ConfigMap (ADR 29).

It has a key of its own, because it must reach the Pods of a new instance before there is a desired state. Pods can
write the progress of a bootstrap but not this record, so only this one permits a Job to discard data.
"""

from enum import Enum, auto

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import LOCKOUT_KEY, MOVED_KEY
from valkeyctl.kube.records.desired_state import desired_state_path

_DISCARD_KEY = "discard"


class LockoutState(Enum):
    """What `pulumi up` has recorded about the clients' access to the data."""

    #: There has been no lockout since the desired-state ConfigMap was created.
    UNKNOWN = auto()
    ENDED = auto()
    ACTIVE = auto()
    #: No client has had access since `pulumi up` found the instance empty, or had consent to replace its data.
    DISCARDABLE = auto()
    #: The cutover of another instance has fenced this one. Its own updates keep the lockout (ADR 36).
    MOVED = auto()


def parse_lockout(config_map: Object | None) -> bool | None:
    """Return whether a desired-state ConfigMap locks clients out, or None if it is missing or lacks the key."""
    value = ((config_map or {}).get("data") or {}).get(LOCKOUT_KEY)
    return None if value is None else value == "true"


def read_lockout(api: Api, namespace: str, instance: str) -> LockoutState:
    """Return the state of the lockout. Raises KubeError."""
    return lockout_state(api.find(desired_state_path(namespace, instance)) or {})


def read_successor(api: Api, namespace: str, instance: str) -> str:
    """Return the instance whose cutover has fenced this one, or "". Raises KubeError."""
    config_map = api.find(desired_state_path(namespace, instance)) or {}
    return config_map["data"][MOVED_KEY] if lockout_state(config_map) is LockoutState.MOVED else ""


def lockout_state(config_map: Object) -> LockoutState:
    """Return the state of the lockout according to a desired-state ConfigMap."""
    if not (locked := parse_lockout(config_map)):
        return LockoutState.UNKNOWN if locked is None else LockoutState.ENDED
    if MOVED_KEY in config_map["data"]:
        return LockoutState.MOVED
    return LockoutState.DISCARDABLE if _DISCARD_KEY in config_map["data"] else LockoutState.ACTIVE


def write_lockout(
    api: Api, namespace: str, instance: str, *, locked: bool, discardable: bool = False, successor: str = ""
) -> None:
    """Instruct the agents to lock clients out, or to admit them. Idempotent. Raises KubeError.

    `discardable` permits the bootstrap Job to discard all data, until the next call. `successor` is the instance
    that takes over the clients.
    """
    data = {
        LOCKOUT_KEY: "true" if locked else "false",
        _DISCARD_KEY: "true" if discardable else None,
        MOVED_KEY: successor or None,
    }
    api.merge(desired_state_path(namespace, instance), {"data": data})
