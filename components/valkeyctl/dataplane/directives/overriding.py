"""The validation of a directive for `valkeyctl config set`. It is that of the spec, and refuses a few more."""

from collections.abc import Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase

from valkeyctl.dataplane.directives.catalog import Catalog
from valkeyctl.dataplane.directives.reserved import reserved_reason
from valkeyctl.dataplane.directives.values import ALIASES, LEGACY_NAMES, MIN_BYTES, canonical, value_problem
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.memory_budget import MAXMEMORY, MIB
from valkeyctl.dataplane.model import one_line, pluralize
from valkeyctl.dataplane.settings import OBSOLETE_DIRECTIVES
from valkeyctl.dataplane.spelling import did_you_mean

#: Live directives, or glob patterns, from which `pulumi up` derives more than the servers' config.
_ONLY_IN_SPEC = (
    ("appendonly save", "it decides whether the data survives a restart"),
    ("cluster-node-timeout cluster-manual-failover-timeout", "the timeouts of the agents and Pods depend on it"),
    ("tls-*", "the members, agents and Sentinels must agree on it"),
    ("dual-channel-replication-enabled repl-compression", "the default `maxmemory` can depend on it"),
    ("acl-pubsub-default", "the ACL rules of the users depend on it"),
)
_USE_SPEC = "Change it under `config`, and run `pulumi up`."
_MAX_NAME_LENGTH = 60


@dataclass(frozen=True, kw_only=True)
class OverrideTarget:
    """The facts about an instance that decide which settings are valid.

    Attributes:
        catalog: The directives of the oldest version that a server runs.
        spec: The live directives in the spec.
        memory_limit: The lowest memory limit of a server in bytes, or None if no server has one.
    """

    catalog: Catalog
    spec: Mapping[str, str]
    is_cluster: bool
    replicas: int
    memory_limit: int | None


def validate_setting(name: str, value: str, target: OverrideTarget) -> tuple[str, str]:
    """Return the name and the value as `CONFIG GET` reports them. Raises ChangeRefusedError.

    An error never quotes the value, which may be a password.
    """
    name = ALIASES.get(name.lower(), name.lower())
    _refuse_name(name, target)
    kind = target.catalog.kinds[name]
    problem = value_problem(name, kind, value) if value.isprintable() else "must not contain a control character"
    if not problem:
        value = canonical(name, value, kind=kind, defaults={**target.catalog.defaults, **target.spec})
        problem = _instance_problem(name, value, target)
    if problem:
        raise ChangeRefusedError(f"the value of {name} is invalid", cause=problem, remedy="Pass another value.")
    return name, value


def _refuse_name(name: str, target: OverrideTarget) -> None:
    failure = f"cannot override {one_line(name, _MAX_NAME_LENGTH)}"
    catalog = target.catalog
    if reason := reserved_reason(name, cluster=target.is_cluster):
        raise ChangeRefusedError(failure, cause=f"it is reserved: {reason}")
    if "." in name or name in catalog.start_only:
        raise ChangeRefusedError(failure, cause="a change of this setting replaces the Pods", remedy=_USE_SPEC)
    if name in OBSOLETE_DIRECTIVES:
        raise ChangeRefusedError(failure, cause="it is obsolete, and a server may ignore it")
    if name not in catalog.kinds:
        hint = did_you_mean(name, catalog.kinds.keys() - LEGACY_NAMES.keys())
        raise ChangeRefusedError(failure, cause=f"the servers have no such setting{hint}")
    for patterns, reason in _ONLY_IN_SPEC:
        if any(fnmatchcase(name, pattern) for pattern in patterns.split()):
            raise ChangeRefusedError(failure, cause=reason, remedy=_USE_SPEC)


def _instance_problem(name: str, value: str, target: OverrideTarget) -> str:
    """Return why a value that the server accepts would harm this instance, or ""."""
    if name == "min-replicas-to-write" and int(value) > target.replicas:
        return f"would reject every write, because each primary has {pluralize(target.replicas, 'replica')}"
    if name != MAXMEMORY:
        return ""
    if 0 < int(value) < MIN_BYTES:
        return f"{value} bytes; did you mean {value}mb?"
    limit = target.memory_limit
    if limit is not None and not 0 < int(value) < limit:
        return f"must be above 0 and below the servers' memory limit, which is {limit // MIB}mb"
    return ""
