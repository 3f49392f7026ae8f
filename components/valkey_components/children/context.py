"""`Children`, the factory with which a component creates Services, StatefulSets and its other common resources."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import pulumi
import pulumi_kubernetes as kubernetes
from pulumi import ResourceOptions

from valkeyctl.kube.api.objects import AddedMetadata, with_added
from valkeyctl.kube.labels import (
    RECLAIM_ANNOTATION,
    SENTINEL,
    STORAGE_ANNOTATION,
    system_secret_name,
)
from valkeyctl.providers import Connection
from valkeyctl.providers.pulumi_compat import OutputState, output_of, state_of
from valkeyctl.providers.resources.objects import Password, PodCode, PodCodeArgs, SecretLocation, SystemPasswords
from valkeyctl.providers.resources.preflight import Preflight

from ..args.access import Access
from ..args.deferred import is_output
from ..args.instance import Location, Persistence
from ..args.jobs.backup import Pvc
from ..inputs import Inputs
from ..manifests import workloads
from ..manifests.metadata import NO_WAIT, Identity
from ..manifests.network.services import service_annotations
from ..manifests.pod.code import Code
from ..names import claim_name, headless_name
from ..provider import KubernetesAccess
from .resource_names import ResourceNames

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import ServiceSpecArgsDict
    from pulumi_kubernetes.meta.v1 import ObjectMetaArgsDict
    from pulumi_kubernetes.networking.v1 import NetworkPolicySpecArgsDict


@dataclass(frozen=True)
class _LabelingConnection(Connection):
    """A connection through which every dynamic resource adds `labels` and `annotations` to what it creates."""

    added: pulumi.Input[AddedMetadata | None] = None

    def props(self) -> dict[str, Any]:
        return {**super().props(), "added_metadata": self.added}


def labeling(access: KubernetesAccess, added: pulumi.Input[AddedMetadata]) -> KubernetesAccess:
    """Return a copy of `access` whose dynamic resources put the `added` labels and annotations on their objects."""
    own = access.connection
    return replace(access, connection=_LabelingConnection(own.context, own.kubeconfig, own.transport, added))


def hiding_status(options: ResourceOptions) -> ResourceOptions:
    """Return `options` for an object whose controller keeps updating its status.

    After each such update, the refresh in `pulumi preview --diff` would print the object's managed fields, which take
    hundreds of lines. No input is hidden (ADR 5).
    """
    hidden = ["status", "metadata.managedFields", "metadata.resourceVersion"]
    return ResourceOptions.merge(options, ResourceOptions(hide_diffs=hidden))


@dataclass(frozen=True)
class Children:
    """A factory for the children of one component.

    It registers each Kubernetes object with `preflight`, which checks that no other owner has an object of that name.
    It also gives each object the user's `labels` and `annotations`, which are in `added`.
    """

    component: pulumi.Resource
    inputs: Inputs[Location]
    access: KubernetesAccess
    identity: Identity
    preflight: Preflight
    added: pulumi.Input[AddedMetadata]
    names: ResourceNames
    #: The children's `protect` option. With None, they inherit that of the component.
    protect: bool | None = None

    def unprotected(self) -> Children:
        """Return a factory for children that hold no data, and that a routine change of the spec removes.

        The workloads must depend on them, so that no destroy deletes them from a protected instance (ADR 5).
        """
        return replace(self, protect=False)

    def options(self, *after: pulumi.Resource) -> ResourceOptions:
        """Return the options of a dynamic resource that depends on `after`, by default on `Preflight`."""
        return ResourceOptions(parent=self.component, depends_on=list(after or [self.preflight]), protect=self.protect)

    def object_options(self, *after: pulumi.Resource, ignore_changes: list[str] | None = None) -> ResourceOptions:
        """Return the options of a Kubernetes object that depends on `after`, by default on `Preflight`."""
        return ResourceOptions(
            parent=self.component,
            depends_on=list(after or [self.preflight]),
            provider=self.access.objects,
            protect=self.protect,
            # Names are fixed, so `pulumi up --replace` would otherwise delete the object that it has just written.
            delete_before_replace=True,
            ignore_changes=ignore_changes,
            transformations=[self._add_to_preflight, self._add_metadata],
        )

    def _add_to_preflight(self, args: pulumi.ResourceTransformationArgs) -> None:
        _, api_version, kind = args.type_.split(":")
        metadata = cast("Mapping[str, Any]", args.props["metadata"])
        self.preflight.add_object(api_version.removeprefix("core/"), kind, metadata["name"])

    def _add_metadata(self, args: pulumi.ResourceTransformationArgs) -> pulumi.ResourceTransformationResult:
        metadata = cast("Mapping[str, Any]", args.props["metadata"])

        def merged(key: str) -> pulumi.Input[Any]:
            if not is_output(metadata[key]) and not is_output(self.added):
                return with_added({key: metadata[key]}, cast("AddedMetadata", self.added))[key]
            both = pulumi.Output.all(metadata[key], self.added)
            return both.apply(lambda known: with_added({key: known[0]}, known[1])[key])

        # If the whole metadata were one Output, an unknown label would also make the name unknown.
        # Pulumi would then plan a replacement.
        completed = {**metadata, "labels": merged("labels"), "annotations": merged("annotations")}
        return pulumi.ResourceTransformationResult({**args.props, "metadata": completed}, args.opts)

    def config_map(
        self, name: str, data: pulumi.Input[Mapping[str, str]] | None, *after: pulumi.Resource
    ) -> pulumi.Resource:
        """Create a ConfigMap that depends on `after`, by default on `Preflight`."""
        return kubernetes.core.v1.ConfigMap(
            self.names.of(name), metadata=self.identity.metadata(name), data=data, opts=self.object_options(*after)
        )

    def service(
        self, name: str, spec: pulumi.Input[ServiceSpecArgsDict], access: Access | None = None
    ) -> pulumi.Resource:
        """Create a Service. Pass `access` if clients connect to it, which adds the annotations from the spec."""
        if access is None:
            metadata = self.identity.metadata(name, annotations=NO_WAIT)
        else:
            added = partial(service_annotations, access, name)
            metadata = self.inputs.with_metadata(self.identity.metadata(name), "annotations", added)
        return kubernetes.core.v1.Service(self.names.of(name), metadata=metadata, spec=spec, opts=self.object_options())

    def network_policy(self, name: str, spec: pulumi.Input[NetworkPolicySpecArgsDict]) -> pulumi.Resource:
        """Create a NetworkPolicy."""
        return kubernetes.networking.v1.NetworkPolicy(
            self.names.of(name), metadata=self.identity.metadata(name), spec=spec, opts=self.object_options()
        )

    def disruption_budget(
        self, name: str, pod_labels: Mapping[str, str], *, protects_copies: bool = False
    ) -> pulumi.Resource:
        """Create a PodDisruptionBudget. See `workloads.budget_spec`."""
        return kubernetes.policy.v1.PodDisruptionBudget(
            self.names.of(name),
            metadata=self.identity.metadata(name),
            spec=workloads.budget_spec(pod_labels, protects_copies=protects_copies),
            opts=hiding_status(self.object_options()),
        )

    def role(self, name: str, rules: Any, *, account: str) -> list[pulumi.Resource]:
        """Create a Role, and bind it to the ServiceAccount `account`. `rules` is an Input of a list of `rbac.Rule`."""
        metadata = self.identity.metadata(name)
        opts = self.object_options()
        return [
            kubernetes.rbac.v1.Role(self.names.of(name), metadata=metadata, rules=rules, opts=opts),
            kubernetes.rbac.v1.RoleBinding(
                self.names.of(name),
                metadata=metadata,
                role_ref={"api_group": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
                subjects=[{"kind": "ServiceAccount", "name": account, "namespace": self.identity.namespace}],
                opts=opts,
            ),
        ]

    def statefulset(
        self,
        name: str,
        template: pulumi.Input[Any],
        *after: pulumi.Resource,
        size: int,
        paused: bool,
        persistence: Persistence | None,
        shard: int | None = None,
    ) -> kubernetes.apps.v1.StatefulSet:
        """Create the StatefulSet of a shard or a set of Sentinels. It depends on `after`.

        With `persistence`, each of its `size` Pods gets a PVC under the name that the StatefulSet controller expects.
        """
        identity = self.identity
        claims = [self._claim(claim_name(name, ordinal), persistence, shard) for ordinal in range(size) if persistence]
        service = name if identity.architecture == SENTINEL else headless_name(identity.instance)
        labels = identity.shard_selector(shard)
        claim = persistence and self._claim_spec(persistence)
        spec = workloads.statefulset_spec(service, labels, template, pods=0 if paused else size, claim=claim)
        if shard is not None and spec.get("replicas"):
            spec["replicas"] = self.preflight.shard_size(size)
        return kubernetes.apps.v1.StatefulSet(
            self.names.of(name),
            metadata=identity.metadata(name, shard=shard, annotations=self._storage_annotations(persistence)),
            spec=spec,
            opts=hiding_status(self.object_options(*after, *claims, ignore_changes=workloads.IGNORED_CHANGES)),
        )

    def _storage_annotations(self, persistence: Persistence | None) -> dict[str, Any]:
        """Return the annotations of a StatefulSet or PVC, which include the desired StorageClass.

        The storage fields of these objects are in `ignore_changes`, so the policy pack receives their old values. It
        reads the desired value from the annotation instead.
        """
        desired = self.inputs.derive(
            lambda: json.dumps(persistence and {"storageClassName": persistence.storage_class_name})
        )
        return {**NO_WAIT, STORAGE_ANNOTATION: desired}

    def _claim(self, name: str, persistence: Persistence, shard: int | None) -> pulumi.Resource:
        """Create a PVC. With the `Retain` policy, a destroy removes it from Pulumi's state but not from Kubernetes."""
        # The reclaim policy would otherwise exist only as a Pulumi resource option. The policy pack and the preview
        # messages read it from this annotation.
        annotations = {**self._storage_annotations(persistence), RECLAIM_ANNOTATION: persistence.reclaim_policy}
        metadata = self.identity.metadata(name, shard=shard, annotations=annotations)
        opts = self.object_options(ignore_changes=workloads.IGNORED_CLAIM_CHANGES)
        # With the policy `Delete`, the option stays unset, so that the PVC inherits it from the component.
        if persistence.reclaim_policy == "Retain":
            opts.retain_on_delete = True
        size = self.preflight.claim_size(name, self.inputs.derive(lambda: persistence.size))
        spec = self._claim_spec(persistence, size)
        return kubernetes.core.v1.PersistentVolumeClaim(
            self.names.of_claim(name), metadata=metadata, spec=spec, opts=opts
        )

    def _claim_spec(self, volume: Persistence | Pvc, size: pulumi.Input[str] | None = None) -> pulumi.Input[Any]:
        """Return the spec of a PVC, by default with the size of `volume`."""
        if size is None:
            size = self.inputs.derive(lambda: cast("str", volume.size))
        build = partial(workloads.claim_spec, size)
        storage_class = self.inputs.read(lambda: volume.storage_class_name)
        if not isinstance(storage_class, pulumi.Output):
            return build(cast("str | None", storage_class))
        output = cast("pulumi.Output[Any]", storage_class)

        # An Output of None must not become a null. With `apply`, an unknown one would make the whole spec unknown.
        async def resolved() -> OutputState:
            state = await state_of(output)
            return OutputState(build(None if state.known and state.value is None else output))

        return output_of(resolved())

    def backup_claim(self, metadata: ObjectMetaArgsDict, volume: Pvc) -> pulumi.Resource:
        """Create the PVC for backups, which a destroy keeps.

        It is not registered with `Preflight`, which would treat it as the data volume of a member.
        """
        opts = self.object_options()
        opts.retain_on_delete = True
        opts.transformations = [self._add_metadata]
        name = cast("Mapping[str, str]", metadata)["name"]
        spec = self._claim_spec(volume)
        return kubernetes.core.v1.PersistentVolumeClaim(self.names.of(name), metadata=metadata, spec=spec, opts=opts)

    def code(self, family: str, code: Callable[[], Code]) -> PodCode:
        """Create the immutable ConfigMap with `code`, which may read arguments that are Outputs."""
        derive = self.inputs.derive
        args = PodCodeArgs(
            owner=self.identity.owner,
            namespace=self.identity.namespace,
            labels=self.identity.labels(),
            family=family,
            config_map=derive(lambda: code().config_map),
            texts=derive(lambda: code().texts),
            bundle=derive(lambda: code().bundle),
            digest=derive(lambda: code().digest),
        )
        self.preflight.add_object("v1", "ConfigMap", args.config_map)
        return PodCode(self.names.of(family), self.access.connection, args, self.options())

    def passwords(
        self, target: str, client_secret: str | None, rotate: pulumi.Input[str | None]
    ) -> list[pulumi.Resource]:
        """Generate the passwords of the system users of `target`, and that of clients if `client_secret` is set."""
        identity = self.identity
        system_secret = system_secret_name(target)
        location = SecretLocation(self.access.connection, identity.namespace, identity.owner, identity.labels())
        for name in filter(None, (client_secret, system_secret)):
            self.preflight.add_object("v1", "Secret", name)
        clients: list[pulumi.Resource] = []
        if client_secret:
            opts = self.unprotected().options()
            clients.append(Password(self.names.of(client_secret), client_secret, location, opts))
        system = SystemPasswords(
            self.names.of(system_secret),
            location,
            target=target,
            sentinels=identity.architecture == SENTINEL,
            client_secret=client_secret,
            rotate=rotate,
            opts=self.options(self.preflight, *clients),
        )
        return [*clients, system]
