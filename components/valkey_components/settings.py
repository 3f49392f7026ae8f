"""Parsing and validation of the stack config for the Pulumi program in `__main__.py`.

`valkey:kubernetes` selects the cluster and namespace, `valkey:instances` declares the instances, and `valkey:defaults`
holds their shared values. All errors are reported together during the preview, without a traceback. Each shows the
path, the value unless it may be secret, the reason, and the closest valid key.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal, cast

import pulumi
from pydantic import AfterValidator, Field, ValidationError

from valkeyctl.dataplane.model import DEFAULT_NAMESPACE
from valkeyctl.kube.api.objects import AddedMetadata
from valkeyctl.providers import Connection
from valkeyctl.providers.pulumi_compat import EXIT_ERROR_LOGGED, read_stack_config
from valkeyctl.providers.resources.objects import Namespace

from .args.defaults import (
    NOT_IN_DEFAULTS,
    AnyInstance,
    Instance,
    InstanceArgs,
    is_default,
    to_args,
    with_defaults,
)
from .args.instance_rules import name_problems
from .args.replication import referenced_sentinel_owner, resolve_references, sentinel_problems
from .args.source_instance import source_instance_problems
from .args.validation import (
    MAX_NESTING,
    Model,
    Problem,
    checked,
    fail,
    format_errors,
    natural_sort,
    raise_problems,
    render_path,
    unknown_key,
)
from .args.validation import Path as KeyPath
from .config.versions import DEFAULT_VERSION
from .inputs import SECRET_ADVICE
from .names import collisions, instance_name_problem, namespace_problem
from .namespace import stack_owner

PROJECT = "valkey"


def _non_empty(value: str) -> str:
    if not value.strip():
        fail("must not be empty")
    return value


class Kubernetes(Model):
    """The `valkey:kubernetes` key: the namespace of the instances, and the connection to the Kubernetes cluster."""

    context: Annotated[str, AfterValidator(_non_empty)] | None = Field(
        default=None,
        description="Kubeconfig context. Set it so that switching contexts cannot redirect `pulumi up` to another "
        "cluster. Defaults to the current context.",
        examples=["prod-cluster"],
    )
    namespace: Annotated[str, checked(namespace_problem)] = Field(
        default=DEFAULT_NAMESPACE,
        description="Namespace of all instances in the stack. If it does not exist, it is created with the "
        "`restricted` Pod Security Standard, and `pulumi destroy` removes it unless it contains objects that must be "
        "kept.",
        examples=["valkey"],
    )
    kubeconfig: Annotated[str, AfterValidator(_non_empty)] | None = Field(
        default=None,
        description="Path to a kubeconfig, or its contents as a secret (`pulumi config set --secret --path`). "
        "A leading `~/` is the home directory of whoever runs Pulumi. "
        "Defaults to `$KUBECONFIG`, then `~/.kube/config`, then the ServiceAccount of the Pod in which Pulumi runs.",
        examples=["~/.kube/config"],
    )
    transport: Literal["portForward", "direct"] = Field(
        default="portForward",
        description="How `pulumi up` connects to the servers: by port-forwarding through the API server, or directly "
        "to the Pod IPs, which requires Pulumi to run inside the cluster network.",
    )


def _validate_instances(instances: dict[str, AnyInstance]) -> dict[str, AnyInstance]:
    """Check object names and Sentinel references across instances, and return them with the references resolved."""
    name_collisions = (
        Problem((other,), other, f"the name conflicts with instance {one}: both reserve the object name {name}")
        for one, other, name in collisions({name: instance.architecture for name, instance in instances.items()})
    )
    secrets = (
        replace(problem, path=(name, *problem.path))
        for name, instance in instances.items()
        for problem in name_problems(name, instance)
    )
    sources = (
        replace(problem, path=(name, *problem.path))
        for name in instances
        for problem in source_instance_problems(name, instances)
    )
    raise_problems([*name_collisions, *secrets, *sources, *sentinel_problems(instances)])
    return resolve_references(instances)


def _validate_defaults(defaults: dict[str, Any]) -> dict[str, Any]:
    usual = "cannot be a default; set it on each instance"
    reasons = {"allowDataLoss": "cannot be a default. Remove it; a change that needs consent prints the line to add"}
    raise_problems(
        Problem((key,), defaults[key], reasons.get(key, usual)) for key in NOT_IN_DEFAULTS if key in defaults
    )
    return defaults


class StackConfig(Model):
    """All keys in the `valkey` namespace of the stack config."""

    kubernetes: Kubernetes = Field(
        default=Kubernetes(),
        description="Kubernetes cluster and namespace to deploy to.",
        examples=[{"context": "prod-cluster", "namespace": "valkey"}],
    )
    defaults: Annotated[dict[str, Any], AfterValidator(_validate_defaults)] = Field(
        default={},
        description="Default values for all instances: any instance key except `slots`, `primaries`, `primary` and "
        "`switchover`. A key is ignored for instances whose topology does not support it, provided that another "
        "instance uses it. Maps are merged key by key, and `null` in an instance removes a default.",
        examples=[{"version": DEFAULT_VERSION, "replicas": 2}],
    )
    instances: Annotated[
        dict[Annotated[str, checked(instance_name_problem)], Instance],
        AfterValidator(_validate_instances),
    ] = Field(
        description="Map from instance name to instance spec.",
        examples=[{"sessions": {"persistence": {"size": "1Gi"}}}],
    )


@dataclass(frozen=True)
class Settings:
    """The validated stack config.

    Attributes:
        connection: Connection to the Kubernetes cluster.
        namespace: Namespace of all instances.
        instances: Map from instance name to component arguments.
        namespace_metadata: The `labels` and `annotations` in `valkey:defaults`.
        protected: Names of the instances with `protect: true`.
    """

    connection: Connection
    namespace: str
    instances: Mapping[str, InstanceArgs]
    namespace_metadata: AddedMetadata | None = None
    protected: frozenset[str] = frozenset()

    @property
    def external_sentinel_owners(self) -> dict[str, str]:
        """Map from each instance that references Sentinels outside this stack to the owner of those Sentinels."""
        found = {name: referenced_sentinel_owner(instance) for name, instance in self.instances.items()}
        return {name: owner for name, owner in found.items() if owner and owner not in self.instances}


def load() -> Settings:
    """Read and validate the stack config. If it is invalid, log all errors and exit without a traceback."""
    problems, settings = parse(*read_stack_config())
    if settings is None:
        count = "an error" if len(problems) == 1 else f"{len(problems)} errors"
        lines = "\n".join(f"  {problem}" for problem in problems)
        pulumi.log.error(f"the stack config has {count}:\n{lines}")
        raise SystemExit(EXIT_ERROR_LOGGED)
    return settings


def create_namespace(settings: Settings) -> Namespace:
    """Declare the namespace of the instances, with the current stack as its owner."""
    return Namespace(
        settings.namespace,
        namespace=settings.namespace,
        owner=stack_owner(),
        connection=settings.connection,
        instances=sorted(settings.instances),
        sentinel_owners=settings.external_sentinel_owners,
        metadata=settings.namespace_metadata,
    )


def parse(values: Mapping[str, str], secret: frozenset[str] = frozenset()) -> tuple[list[str], Settings | None]:
    """Validate a stack config. Return `(error lines, None)` if it is invalid, and otherwise `([], settings)`.

    Args:
        values: Map from `namespace:key` to its JSON text, as Pulumi provides it.
        secret: The keys that contain secrets. Only a kubeconfig may be secret, and it never appears in an error.
    """
    try:
        return _parse(values, secret)
    except RecursionError:  # Decoding and merging precede the validation, which reports a lesser depth with its path.
        return [f"a value is nested too deeply; a Kubernetes object may have {MAX_NESTING} levels"], None


def _parse(values: Mapping[str, str], secret: frozenset[str]) -> tuple[list[str], Settings | None]:
    raw: dict[str, Any] = {}
    problems = [line for key in sorted(values) if (line := _key_problem(key))]
    for field in StackConfig.model_fields:
        if text := values.get(f"{PROJECT}:{field}"):
            try:
                raw[field] = json.loads(text)
            except ValueError:
                raw[field] = text
    if not raw.get("instances", True):
        del raw["instances"]
    hidden = {field for field in raw if f"{PROJECT}:{field}" in secret}
    if refused := [_secret_problem(field) for field in hidden if not _has_kubeconfig(field, raw[field])]:
        return natural_sort(problems + refused), None
    try:
        config = StackConfig.model_validate(_apply_defaults(raw), by_alias=True, by_name=False)
    except ValidationError as error:
        return natural_sort(problems + _format_errors(error, hidden, raw)), None
    if problems:
        return problems, None
    return [], _settings(config)


def _has_kubeconfig(field: str, value: object) -> bool:
    return field == "kubernetes" and isinstance(value, dict) and "kubeconfig" in value


def _secret_problem(field: str) -> str:
    """Return the error line for a top-level key that contains a secret.

    Pulumi marks only the whole key as secret, so the line cannot name the nested value.
    """
    return (
        f"{PROJECT}:{field}: must not contain a secret (search the stack file for `secure:`), because {SECRET_ADVICE}. "
        "If the value is not confidential, set it again with `pulumi config set --plaintext --path <path> <value>`"
    )


def _apply_defaults(raw: Mapping[str, Any]) -> dict[str, Any]:
    """Return the config with the defaults merged into each instance. Non-map values are left for validation."""
    defaults = raw.get("defaults")
    instances = raw.get("instances")
    if not isinstance(defaults, dict) or not isinstance(instances, dict):
        return dict(raw)
    shared = {key: value for key, value in cast("dict[str, Any]", defaults).items() if key not in NOT_IN_DEFAULTS}
    named = cast("dict[str, Any]", instances)
    return {**raw, "instances": with_defaults(shared, named)}


def _settings(config: StackConfig) -> Settings:
    kubernetes = config.kubernetes
    connection = Connection(
        context=kubernetes.context, kubeconfig=kubernetes.kubeconfig, transport=kubernetes.transport
    )
    return Settings(
        connection=connection,
        namespace=kubernetes.namespace,
        instances={
            name: to_args(instance, namespace=kubernetes.namespace, connection=connection)
            for name, instance in config.instances.items()
        },
        namespace_metadata=_default_metadata(config),
        protected=frozenset(name for name, instance in config.instances.items() if instance.protect),
    )


def _default_metadata(config: StackConfig) -> AddedMetadata:
    """Return the labels and annotations in `valkey:defaults`, for the Namespace.

    A default is validated only as part of an instance. An entry that no instance uses is therefore left out.
    """
    used: dict[str, dict[str, str]] = {}
    for instance in config.instances.values():
        for key, entries in instance.added_metadata.items():
            defaults = config.defaults.get(key) or {}
            if shared := {name: value for name, value in entries.items() if defaults.get(name) == value}:
                used.setdefault(key, {}).update(shared)
    return used


def _format_errors(error: ValidationError, hidden: set[str], raw: Mapping[str, Any]) -> list[str]:
    def source_path(path: KeyPath) -> KeyPath:
        """Return the path at which the user wrote a value: under the instance, or under `defaults`."""
        if path[:1] != ("instances",) or len(path) < 3:
            return path
        rest = path[2:]
        own = (raw.get("instances") or {}).get(path[1])
        return ("defaults", *rest) if is_default(rest, raw.get("defaults"), own) else path

    example = f"pulumi config set --path {PROJECT}:instances.sessions.persistence.size 1Gi"
    no_instances = f"no instance is declared; try `{example}`, or `pulumi destroy` to delete all instances"
    lines = format_errors(
        error, StackConfig, "", hide=hidden, source_path=source_path, if_missing={("instances",): no_instances}
    )
    return [f"{PROJECT}:{line}" for line in lines]


def _key_problem(key: str) -> str:
    """Return an error line for an unknown `valkey:` key or any `kubernetes:` key, and "" for other keys."""
    namespace, _, name = key.partition(":")
    if namespace == PROJECT and name not in StackConfig.model_fields:
        return f"{key}: {unknown_key(name, StackConfig.model_fields)}"
    if namespace == "kubernetes":
        fix = f"set {PROJECT}:kubernetes.{name}" if name in Kubernetes.model_fields else "remove it"
        shown = key if name else render_path("", (key,))
        return f"{shown}: is ignored by this program; {fix}"
    return ""
