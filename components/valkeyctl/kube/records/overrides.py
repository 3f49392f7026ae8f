"""The record of overrides: temporary departures from the spec, made with `valkeyctl` during an incident (ADR 35).

The record is a key of the desired-state ConfigMap. The agents therefore watch and mount it already, neither they nor
the Jobs may write it, and a destroy deletes it first. `pulumi up` merges its own keys, and leaves this one in place.

Nothing is written when an override expires: each reader compares the expiry with its clock.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum

from valkeyctl.dataplane.directives.eviction import tightens
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.memory_budget import MAXMEMORY, MIB
from valkeyctl.dataplane.model import one_line
from valkeyctl.dataplane.settings import same_value
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, DesiredStateError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import OVERRIDES_KEY
from valkeyctl.kube.records.compatibility import IncompatibleReleaseError, is_newer, refuse_newer
from valkeyctl.kube.records.desired_state import desired_state_path, published_release
from valkeyctl.kube.records.serialization import decode, encode

#: The first release whose agents honor overrides.
_FIRST_RELEASE = "0.10"
_WRITE_ATTEMPTS = 5
_TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"


def quote_setting(name: str, value: str) -> str:
    """Quote the value of a directive for a message. `maxmemory` gets the largest unit that keeps it exact."""
    size = int(value) if name == MAXMEMORY and value.isdecimal() else 0
    for unit, factor in (("gb", 1024 * MIB), ("mb", MIB)):
        if size and size % factor == 0:
            return f"'{size // factor}{unit}'"
    return repr(value)


class OverrideKind(StrEnum):
    """What an override does."""

    #: The agents neither repair, nor revert manual changes, nor spread the primaries.
    HOLD = "hold"
    #: All members have another value of a live directive.
    SETTING = "setting"
    #: No planned change puts a primary on a Kubernetes node.
    AVOID_NODE = "avoid-node"


@dataclass(frozen=True, kw_only=True)
class Override:
    """One override. It never contains a secret.

    Attributes:
        subject: The directive of a setting, the Kubernetes node to avoid, or "" for a hold.
        value: The value of a setting, as `CONFIG GET` reports it.
        spec_value: The value in the spec that a setting replaces, or None if the spec does not have the directive.
        author: The Kubernetes user who made the override.
        time: When the override was made, in RFC 3339 format, like `expires`.
    """

    kind: OverrideKind
    subject: str = ""
    value: str = ""
    spec_value: str | None = None
    author: str
    reason: str
    time: str
    expires: str

    def __post_init__(self) -> None:
        if any(datetime.fromisoformat(time).tzinfo is None for time in (self.time, self.expires)):
            raise ValueError("a time has no UTC offset")
        if not (self.subject + self.value).isprintable():
            raise ValueError("the subject or the value has a control character")

    @property
    def name(self) -> str:
        """The name that is unique in the record: `hold`, a directive, or `node/<name>`."""
        match self.kind:
            case OverrideKind.HOLD:
                return "hold"
            case OverrideKind.SETTING:
                return self.subject
            case OverrideKind.AVOID_NODE:
                return f"node/{self.subject}"

    @property
    def effect(self) -> str:
        """What the override does, in a few words."""
        match self.kind:
            case OverrideKind.HOLD:
                return "hold on repairs"
            case OverrideKind.SETTING:
                return f"{self.subject} {quote_setting(self.subject, self.value)}"
            case OverrideKind.AVOID_NODE:
                return f"no primary on node {self.subject}"

    def is_active(self, now: datetime) -> bool:
        """Return whether the override has not expired yet."""
        return now < datetime.fromisoformat(self.expires)

    @property
    def may_wait(self) -> bool:
        """Whether this is a setting that outlasts its expiry for as long as the spec's value would lose data."""
        return self.kind is OverrideKind.SETTING and tightens(self.subject, self.value, self.spec_value)

    def applies_to(self, spec: Mapping[str, str]) -> bool:
        """Return whether the live directives of the spec still have the value that this setting replaces."""
        return spec.get(self.subject) == self.spec_value

    def is_adopted_by(self, spec: Mapping[str, str], defaults: Mapping[str, str]) -> bool:
        """Return whether the live directives of the spec have changed to this setting, which ends it."""
        wanted = spec.get(self.subject, defaults.get(self.subject))
        if wanted is None or self.applies_to(spec):
            return False
        # A larger memory limit brings a `maxmemory` of its own, which may be above the one for the night.
        goes_further = self.subject == MAXMEMORY and self.may_wait and not tightens(MAXMEMORY, self.value, wanted)
        return goes_further or same_value(self.subject, self.value, wanted)

    def end_command(self, namespace: str, instance: str) -> str:
        """Return the command that ends the override."""
        return f"valkeyctl override end {instance} {self.name} -n {namespace}"

    def describe(self, namespace: str, instance: str, now: datetime) -> str:
        """Return the line for `status` and previews, for an override that is in force."""
        return f"override: {self}" if self.is_active(now) else self.describe_wait(namespace, instance)

    def describe_wait(self, namespace: str, instance: str) -> str:
        """Return the line for a setting that has expired, but is still in force."""
        return (
            f"an expired override stays, because the spec's {self.spec_value!r} may evict keys or reject writes: "
            f"{self}. Adopt it in the spec, delete keys, or run `{self.end_command(namespace, instance)}`"
        )

    def __str__(self) -> str:
        return f"{self.effect} until {self.expires}, by {one_line(self.author)}: {one_line(self.reason)}"


@dataclass(frozen=True)
class Overrides:
    """All overrides of an instance, oldest first, including the expired ones that have not been removed yet."""

    entries: tuple[Override, ...] = ()

    def active(self, now: datetime) -> tuple[Override, ...]:
        """Return the overrides that have not expired."""
        return tuple(entry for entry in self.entries if entry.is_active(now))

    def hold(self, now: datetime) -> Override | None:
        """Return the active hold, or None."""
        return next((entry for entry in self.active(now) if entry.kind is OverrideKind.HOLD), None)

    def avoided_nodes(self, now: datetime) -> frozenset[str]:
        """Return the Kubernetes nodes on which no planned change may put a primary."""
        return frozenset(entry.subject for entry in self.active(now) if entry.kind is OverrideKind.AVOID_NODE)

    @property
    def settings(self) -> tuple[Override, ...]:
        """The overrides of directives. An expired one stays in force while its end would lose data."""
        return tuple(entry for entry in self.entries if entry.kind is OverrideKind.SETTING)

    def without(self, *removed: Override) -> Overrides:
        """Return the record without these overrides. One that has been replaced meanwhile stays."""
        return Overrides(tuple(entry for entry in self.entries if entry not in removed))

    def with_replaced(self, old: Override, new: Override) -> Overrides:
        """Return the record with `new` in place of `old`, unless that has been ended or replaced meanwhile."""
        return Overrides(tuple(new if entry == old else entry for entry in self.entries))

    def with_added(self, *added: Override) -> Overrides:
        """Return the record with these overrides in place of any that have the same names."""
        names = {entry.name for entry in added}
        return Overrides((*(entry for entry in self.entries if entry.name not in names), *added))


def new_override(
    api: Api, kind: OverrideKind, *, subject: str = "", value: str = "", reason: str, duration: timedelta
) -> Override:
    """Return an override by the user of `api` that starts now, by the API server's clock. Raises KubeError."""
    author = api.username()
    now = api.now().astimezone(UTC)
    time, expires = (moment.strftime(_TIME_FORMAT) for moment in (now, now + duration))
    return Override(kind=kind, subject=subject, value=value, author=author, reason=reason, time=time, expires=expires)


def parse_overrides(config_map: Object | None) -> Overrides:
    """Return the overrides in a desired-state ConfigMap, which may be missing. Raises DesiredStateError."""
    text = ((config_map or {}).get("data") or {}).get(OVERRIDES_KEY)
    try:
        return decode(Overrides, json.loads(text)) if text else Overrides()
    except (ValueError, RecursionError) as error:
        raise DesiredStateError(
            "the record of overrides is invalid",
            cause=str(error),
            remedy=f"Correct or remove the key {OVERRIDES_KEY} of the instance's ConfigMap `<instance>-declared`.",
        ) from error


def render_overrides(overrides: Overrides) -> str:
    """Serialize the record as the value of `OVERRIDES_KEY`."""
    return json.dumps(encode(overrides), indent=1)


def read_overrides(api: Api, namespace: str, instance: str) -> Overrides:
    """Read the overrides. Compare them with `api.now()`. Raises KubeError."""
    return parse_overrides(api.find(desired_state_path(namespace, instance)))


def check_overrides_supported(api: Api, namespace: str, instance: str) -> None:
    """Raise a ValkeyctlError unless all agents of the instance would honor an override of this release."""
    release = published_release(api.find(desired_state_path(namespace, instance)))
    refuse_newer(f"instance {instance}", release)
    if not release:
        raise ChangeRefusedError(
            "the instance cannot take an override",
            where=instance,
            cause="it is being created or destroyed",
            remedy="Wait until `pulumi up` has finished.",
        )
    if is_newer(_FIRST_RELEASE, release):
        raise IncompatibleReleaseError(
            "the agents would ignore an override",
            where=instance,
            cause=f"the last complete rollout was of release {release}, and overrides need {_FIRST_RELEASE}",
            remedy=f"Run `pulumi up` with release {_FIRST_RELEASE} or later. See docs/how-to/upgrade.md.",
        )


def add_overrides(api: Api, namespace: str, instance: str, *added: Override) -> None:
    """Record overrides, in place of any with the same names. Idempotent. Raises as `check_overrides_supported`."""
    check_overrides_supported(api, namespace, instance)
    _update(api, desired_state_path(namespace, instance), lambda overrides: overrides.with_added(*added))


def remove_overrides(api: Api, namespace: str, instance: str, *removed: Override) -> None:
    """Remove overrides from the record. Idempotent. Raises KubeError."""
    _update(api, desired_state_path(namespace, instance), lambda overrides: overrides.without(*removed))


def write_spec_value(api: Api, namespace: str, instance: str, setting: Override, spec_value: str | None) -> None:
    """Record that a setting now replaces another value in the spec. Idempotent. Raises KubeError."""
    changed = replace(setting, spec_value=spec_value)
    _update(api, desired_state_path(namespace, instance), lambda overrides: overrides.with_replaced(setting, changed))


def _update(api: Api, path: str, change: Callable[[Overrides], Overrides]) -> None:
    """Change the record, and start over if another process has written the ConfigMap meanwhile."""
    for attempt in range(1, _WRITE_ATTEMPTS + 1):
        config_map = api.get(path)
        overrides = change(parse_overrides(config_map))
        patch = {
            "metadata": {"resourceVersion": config_map["metadata"]["resourceVersion"]},
            "data": {OVERRIDES_KEY: render_overrides(overrides) if overrides.entries else None},
        }
        try:
            api.merge(path, patch)
        except ApiConflictError:
            if attempt == _WRITE_ATTEMPTS:
                raise
        else:
            return
