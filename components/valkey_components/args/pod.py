"""Spec keys that several kinds of Pods share: placement, customization, image pulls, disruptions and shutdown.

Kubernetes objects are passed through in their API format. This module checks only their outer shape and the rules of
this project. `manifests.pod.customize` checks them against the Pod template, and the API server validates the result.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field

from valkeyctl.kube.api.objects import AddedMetadata
from valkeyctl.kube.labels import (
    COMPONENT_LABEL,
    FORCE_ANNOTATION,
    INSTANCE_LABEL,
    MANAGED_BY_LABEL,
    MANAGED_LABEL,
    MANAGER,
    NAME_LABEL,
    NO_PRUNE_ANNOTATIONS,
    NO_RELOAD_ANNOTATIONS,
    PART_OF_LABEL,
    SERVER_CONTAINER,
    SERVICE_LABEL,
    VERSION_LABEL,
    instance_labels,
)

from .deferred import Plain, lazy
from .scheduling import Scheduling, sentinel_scheduling
from .validation import (
    AnnotationKey,
    KubernetesObject,
    LabelKey,
    LabelValue,
    Model,
    ObjectName,
    Problem,
    Text,
    checked,
    fail,
    raise_problems,
    unique,
)

#: Labels that identify an instance's Pods, or that their controller sets.
_RESERVED_LABELS = (
    NAME_LABEL,
    INSTANCE_LABEL,
    COMPONENT_LABEL,
    PART_OF_LABEL,
    MANAGED_BY_LABEL,
    VERSION_LABEL,
    "apps.kubernetes.io/pod-index",
    "controller-revision-hash",
    "pod-template-hash",
    "statefulset.kubernetes.io/pod-name",
)


def _except(*reserved: str) -> AfterValidator:
    """Return a validator for a label or annotation key that refuses `reserved` ones and this project's prefix."""
    reason = "is reserved, because the instance identifies and tracks its objects by it"
    return checked(lambda key: reason if key in reserved or key.startswith(f"{MANAGER}/") else "")


Annotations = Mapping[Annotated[AnnotationKey, _except()], Text]
#: Labels for objects other than Pods.
ObjectLabels = Mapping[Annotated[LabelKey, _except(*instance_labels(""), SERVICE_LABEL, MANAGED_LABEL)], LabelValue]


class ObjectMetadata(Model):
    """Spec keys that are merged into the metadata of all objects of an instance or a set of Sentinels."""

    labels: ObjectLabels = Field(
        default={},
        description="Labels to add to every object except Events and the Pods of servers and Sentinels, which take "
        "`podLabels`. A change replaces no Pod. Those in `valkey:defaults` also go on the namespace, if the stack "
        "created it.",
        examples=[{"team": "payments"}],
    )
    annotations: Mapping[Annotated[AnnotationKey, _except(FORCE_ANNOTATION)], Text] = Field(
        default={},
        description="Annotations to add to the same objects as `labels`.",
        examples=[{"example.com/owner": "payments"}],
    )

    @property
    def added_metadata(self) -> AddedMetadata:
        """Both keys, with the annotations for Argo CD and Reloader unless `annotations` overrides them."""
        annotations = {**NO_PRUNE_ANNOTATIONS, **NO_RELOAD_ANNOTATIONS, **self.annotations}
        both = {"labels": self.labels, "annotations": annotations}
        return {key: entries for key, entries in both.items() if entries}


def root_problems(context: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem for each field of a Pod's or container's security context that would allow root."""
    if context.get("runAsUser") == 0:
        yield Problem(("runAsUser",), 0, "must not be root; any other UID works")
    if context.get("runAsNonRoot", True) is not True:
        yield Problem(("runAsNonRoot",), context["runAsNonRoot"], "must stay true; any UID other than 0 works")


def _pod_security_context(context: Mapping[str, Any]) -> Mapping[str, Any]:
    problems = list(root_problems(context))
    removed = {key for key, value in context.items() if value is None}
    if "fsGroup" in removed and "runAsUser" not in removed:
        reason = (
            "is required, because the containers share their volumes through this group; if the platform assigns the "
            "IDs, set runAsUser, runAsGroup and fsGroup to null together"
        )
        problems.append(Problem(("fsGroup",), None, reason))
    raise_problems(problems)
    return context


def _grace_period(seconds: int) -> int:
    return seconds if seconds > 0 else fail("must be at least 1 second; omit it to use a safe default")


def _named(item: Mapping[str, Any]) -> Mapping[str, Any]:
    name = item.get("name")
    return item if name and isinstance(name, str) else fail("must be a map with a `name`, as in a Kubernetes Pod")


_NamedObjects = Annotated[Sequence[Annotated[KubernetesObject, AfterValidator(_named)]], unique("name")]


class ImagePullSecret(Model):
    """A reference to a Secret with registry credentials."""

    name: ObjectName = Field(description="Name of a Secret in the Pods' namespace.", examples=["registry"])


class PodDisruptionBudget(Model):
    """The limit on voluntary evictions, as in a node drain."""

    mode: Plain[Literal["Cluster", "Shard", "Disabled"]] = Field(
        default="Cluster",
        description="`Cluster` allows one eviction at a time in the whole instance. `Shard` allows one in each shard, "
        "which drains a large cluster faster; without shards it equals `Cluster`. `Disabled` deletes the budget. "
        "A rollout updates `rollout.maxParallelShards` shards at a time in every mode.",
        examples=["Shard"],
    )


class PodCustomization(Model):
    """Spec keys that are merged into the Pods of servers, Sentinels or Jobs."""

    image_pull_secrets: Annotated[Sequence[ImagePullSecret], unique("name")] | None = Field(
        default=None,
        description="Image pull Secrets in the Pods' namespace, such as `[{name: registry}]`. They apply to all "
        "images.",
        examples=[[{"name": "registry"}]],
    )
    containers: _NamedObjects | None = Field(
        default=None,
        description="Kubernetes containers. One with the name of a built-in container is merged into it as a strategic "
        "merge patch. Any other is added as a sidecar, by default with the restricted security context. "
        "A Job takes sidecars only under `initContainers`.",
        examples=[[{"name": "log-shipper", "image": "fluent/fluent-bit:4.0"}]],
    )
    init_containers: _NamedObjects | None = Field(
        default=None,
        description="Kubernetes init containers, merged like `containers`. Added ones start before the built-in ones.",
        examples=[[{"name": "setup", "image": "busybox:1.37", "command": ["true"]}]],
    )
    volumes: _NamedObjects | None = Field(
        default=None,
        description="Kubernetes volumes to add to the Pods.",
        examples=[[{"name": "scratch", "emptyDir": {}}]],
    )
    pod_labels: Mapping[Annotated[LabelKey, _except(*_RESERVED_LABELS)], LabelValue] | None = Field(
        default=None, description="Labels to add to the Pods.", examples=[{"team": "payments"}]
    )
    pod_annotations: Annotations | None = Field(
        default=None, description="Annotations to add to the Pods.", examples=[{"example.com/owner": "payments"}]
    )
    pod_security_context: Annotated[KubernetesObject, AfterValidator(_pod_security_context)] | None = Field(
        default=None,
        description="Kubernetes Pod security context, merged over the default, in which `runAsUser`, `runAsGroup` and "
        "`fsGroup` are 999. Any UID other than 0 works. Set all three to `null` if the platform assigns them, as "
        "OpenShift does.",
        examples=[{"runAsUser": 10001, "runAsGroup": 10001, "fsGroup": 10001}],
    )


class PodSettings(PodCustomization):
    """Spec keys that configure server Pods and Sentinel Pods alike."""

    scheduling: Scheduling = Field(
        default=Scheduling(),
        description="Placement of the Pods on Kubernetes nodes. By default, they prefer different nodes and zones. See "
        "*scheduling*.",
        examples=[{"node": {"spread": {"shard": {"mode": "Required"}}}}],
    )
    pod_disruption_budget: PodDisruptionBudget | None = Field(
        default=None, description="Limit on voluntary evictions. Defaults to `{mode: Cluster}`."
    )
    termination_grace_period_s: Annotated[int, AfterValidator(_grace_period)] | None = Field(
        default=None,
        description="Seconds that a Pod has to shut down. For servers, defaults to 120 with `persistence`, and "
        "otherwise to 60 plus 15 per GiB of the memory limit above 1Gi, at most 600. The default also grows with a "
        "`cluster-manual-failover-timeout` above 10 s. A value that is too short for a switchover is honored, with the "
        "condition `ConfigurationWarning`. For Sentinels, defaults to 10.",
        examples=[90],
    )

    @property
    def budget_mode(self) -> str:
        """The effective `podDisruptionBudget.mode`."""
        return (self.pod_disruption_budget or PodDisruptionBudget()).mode

    @property
    def added_server_mounts(self) -> list[Mapping[str, Any]]:
        """The volume mounts that the spec adds to the server container."""
        patches = (*(self.containers or ()), *(self.init_containers or ()))
        servers = (patch for patch in patches if patch["name"] == SERVER_CONTAINER)
        return [mount for patch in servers for mount in patch.get("volumeMounts") or ()]


#: The fields that refer to the containers of one kind of Pod, so Sentinels and Jobs do not inherit them.
_NOT_INHERITED = ("containers", "init_containers", "volumes", "termination_grace_period_s")


def inherited_value(name: str, own: PodCustomization, instance: PodSettings) -> Any:
    """Return the field `name` of Sentinels or Jobs: their `own`, or else that of their `instance` if it applies."""
    value = getattr(own, name)
    return getattr(instance, name) if value is None and name not in _NOT_INHERITED else value


def inherit_pod_settings(own: PodSettings, instance: PodSettings) -> dict[str, Any]:
    """Return the `PodSettings` fields of an instance's Sentinels. Those that `own` omits come from `instance`."""

    def inherited(name: str) -> Any:
        if name == "scheduling":
            return sentinel_scheduling(own.scheduling, instance.scheduling)
        return inherited_value(name, own, instance)

    return {name: lazy(partial(inherited, name)) for name in PodSettings.model_fields}
