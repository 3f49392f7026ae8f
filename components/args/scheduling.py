"""Spec keys for Pod scheduling and image pulls: node selector, tolerations, priority class and pull Secrets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, PlainValidator, model_validator

from ..names import label_key_problem, label_value_problem
from .validation import Model, ObjectName, Problem, fail, raise_problems

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import PodSpecArgsDict, TolerationArgsDict


def _value_problem(value: object) -> str:
    if isinstance(value, bool | int | float):
        # YAML parses unquoted `true` and `1` as a boolean and a number.
        return f'must be a string; write "{str(value).lower()}" in quotes'
    return label_value_problem(value) if isinstance(value, str) else "must be a string"


def _node_selector(value: object) -> dict[str, str]:
    if not isinstance(value, Mapping):
        fail("must be a map from label to value, such as {disk: ssd}")
    labels: dict[str, str] = {str(key): item for key, item in value.items()}
    found = ((key, label_key_problem(key) or _value_problem(item)) for key, item in labels.items())
    raise_problems(Problem((key,), labels[key], reason) for key, reason in found if reason)
    return labels


def _taint_key(value: str) -> str:
    return fail(problem) if (problem := label_key_problem(value)) else value


def _taint_value(value: Any) -> str:
    return fail(problem) if (problem := _value_problem(value)) else value


def _list(example: str) -> BeforeValidator:
    def check(value: object) -> object:
        return value if isinstance(value, list | tuple) else fail(f"must be a list, such as {example}")

    return BeforeValidator(check)


def _plain_name(value: object) -> object:
    if isinstance(value, Mapping):
        fail("must be a plain name: `- registry`, not `- name: registry`")
    return value


def _unique(names: Sequence[str]) -> Sequence[str]:
    # The API server also rejects duplicates, but with a less helpful message.
    raise_problems(
        Problem((index,), name, "is listed twice") for index, name in enumerate(names) if name in names[:index]
    )
    return names


class Toleration(Model):
    """A Kubernetes toleration, which lets Pods run on nodes with a matching taint."""

    key: Annotated[str, AfterValidator(_taint_key)] | None = Field(
        default=None,
        description="Taint key. If omitted, the toleration matches all taints and requires `operator: Exists`.",
    )
    operator: Literal["Equal", "Exists"] = Field(
        default="Equal", description="`Equal` matches taints with the given `value`; `Exists` matches any value."
    )
    value: Annotated[str, PlainValidator(_taint_value)] | None = Field(
        default=None, description="Taint value, for `operator: Equal`."
    )
    effect: Literal["NoSchedule", "PreferNoSchedule", "NoExecute"] | None = Field(
        default=None, description="Taint effect. If omitted, all effects match."
    )
    toleration_s: int | None = Field(
        default=None,
        description="Seconds for which a Pod stays on a node after it gets a `NoExecute` taint. If omitted, the Pod "
        "stays indefinitely.",
    )

    @model_validator(mode="after")
    def _validate(self) -> Self:
        raise_problems(_toleration_problems(self))
        return self


def _toleration_problems(args: Toleration) -> list[Problem]:
    found: list[Problem] = []
    if args.operator == "Exists" and args.value:
        found.append(
            Problem(
                ("value",),
                args.value,
                "must be empty with operator: Exists, which matches any value; remove one of them",
            )
        )
    if args.operator == "Equal" and args.key is None:
        found.append(Problem((), args, "has no key; set key, or operator: Exists to tolerate every taint"))
    if args.toleration_s is not None and args.toleration_s < 0:
        found.append(Problem(("tolerationSeconds",), args.toleration_s, "must be 0 or more"))
    elif args.toleration_s is not None and args.effect != "NoExecute":
        reason = "requires effect: NoExecute; set that effect or remove tolerationSeconds"
        found.append(Problem(("tolerationSeconds",), args.toleration_s, reason))
    return found


PullSecrets = Annotated[
    Sequence[Annotated[ObjectName, BeforeValidator(_plain_name)]], _list("[registry]"), AfterValidator(_unique)
]


class Scheduling(Model):
    """Scheduling and image pull settings, shared by server Pods and Sentinel Pods."""

    node_selector: Annotated[Mapping[str, str], PlainValidator(_node_selector)] | None = Field(
        default=None,
        description="Labels that a node must have to run the Pods, such as `{disk: ssd}`.",
    )
    tolerations: Annotated[Sequence[Toleration], _list("[{key: dedicated, value: valkey}]")] | None = Field(
        default=None, description="Tolerations of the Pods. See *tolerations*."
    )
    priority_class_name: ObjectName | None = Field(
        default=None, description="PriorityClass of the Pods. Defaults to the cluster's default class."
    )
    image_pull_secrets: PullSecrets | None = Field(
        default=None,
        description="Names of image pull Secrets in the Pods' namespace, such as `[registry]`. They apply to all "
        "images.",
    )


def merge_scheduling(own: Scheduling, fallback: Scheduling) -> dict[str, Any]:
    """Return the `Scheduling` fields of `own`, with those of `fallback` in place of any that are None."""
    own_values = ((name, getattr(own, name)) for name in Scheduling.model_fields)
    return {name: getattr(fallback, name) if value is None else value for name, value in own_values}


def apply_scheduling(spec: PodSpecArgsDict, args: Scheduling) -> PodSpecArgsDict:
    """Return a copy of the Pod spec with the scheduling settings applied.

    Empty settings are omitted, because even an empty list would change the template and replace all Pods.
    """
    result = spec.copy()
    if args.node_selector:
        result["node_selector"] = dict(args.node_selector)
    if args.tolerations:
        result["tolerations"] = [_toleration(item) for item in args.tolerations]
    if args.priority_class_name:
        result["priority_class_name"] = args.priority_class_name
    if args.image_pull_secrets:
        result["image_pull_secrets"] = [{"name": name} for name in args.image_pull_secrets]
    return result


def _toleration(args: Toleration) -> TolerationArgsDict:
    toleration: TolerationArgsDict = {"operator": args.operator}
    if args.key:
        toleration["key"] = args.key
    if args.value:
        toleration["value"] = args.value
    if args.effect:
        toleration["effect"] = args.effect
    if args.toleration_s is not None:
        toleration["toleration_seconds"] = args.toleration_s
    return toleration


def dry_run_scheduling(args: Scheduling) -> dict[str, Any] | None:
    """Return the scheduling fields of the dry-run Pod in API format, or None if there are none.

    The priority class is omitted so that the Pod preempts nothing. `tolerationSeconds` is omitted because the Pod is
    short-lived.
    """
    tolerations = [item.model_dump(by_alias=True, exclude_none=True) for item in args.tolerations or ()]
    fields = {
        "nodeSelector": dict(args.node_selector or {}),
        "tolerations": [{key: item[key] for key in item if key != "tolerationSeconds"} for item in tolerations],
        "imagePullSecrets": [{"name": name} for name in args.image_pull_secrets or ()],
    }
    return {key: value for key, value in fields.items() if value} or None
