"""Base class of the components: the order of the child resources that all topologies share, and the outputs."""

from collections.abc import Mapping, Sequence
from typing import Any

import pulumi
from pulumi import ResourceOptions

from valkeyctl.dataplane.view import Condition
from valkeyctl.kube.labels import agent_name, config_name, connection_secret_name, secret_name
from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.inputs.props import endpoint_outputs, input_keys, parse_inputs
from valkeyctl.providers.pulumi_compat import await_registrations_first
from valkeyctl.providers.resources.assignment import PrimaryAssignment, SlotAssignment
from valkeyctl.providers.resources.preflight import Preflight
from valkeyctl.providers.resources.steps import Downtime, PrerequisiteGuard

from .children.context import Children, labeling
from .children.manual_changes import track_manual_changes
from .children.prerequisites import (
    create_agent_resources,
    create_jobs,
    create_network_policy,
    create_services,
    create_upgrade_backup,
)
from .children.resource_names import ResourceNames, refuse_duplicate_urn
from .connection_secrets import connection_secrets_output
from .inventory import record_instance
from .provider import access_of
from .servers import Args, Servers


def component_type(architecture: str) -> str:
    """Return the Pulumi type token of the component for a topology, such as `valkey:index:Cluster`."""
    return f"valkey:index:{architecture.title()}"


def _unhealthy(conditions: list[dict[str, str]] | None) -> list[dict[str, str]]:
    return [condition for condition in conditions or () if not decode(Condition, condition).is_healthy]


class ValkeyInstance(pulumi.ComponentResource):
    """Base class of `ValkeyCluster`, `ValkeyReplica` and `ValkeyFailover`.

    A subclass creates the workloads, and the dynamic resource that reconciles the Valkey servers. The outputs
    reflect the last `pulumi up`.

    Attributes:
        namespace: Namespace of the instance.
        phase: Overall state, such as `Ready`, `Degraded` or `Paused`.
        conditions: The conditions that need attention, with reasons. Empty for a healthy instance.
        endpoints: Addresses for clients: `host`, `port`, a `uri` without the password, and topology-specific keys.
        connection_secrets: Map from user to the name of its connection Secret. It resolves once those exist.
            The lookup of a user without `connection_secret` fails the program.
        secret_name: Name of the Secret that contains the password.
        secret_key: Key of the password in that Secret.
        server_version: Version that the servers report.
    """

    namespace: pulumi.Output[str]
    phase: pulumi.Output[str]
    conditions: pulumi.Output[list[dict[str, str]]]
    endpoints: pulumi.Output[dict[str, Any]]
    connection_secrets: pulumi.Output[dict[str, str]]
    secret_name: pulumi.Output[str]
    secret_key: pulumi.Output[str]
    server_version: pulumi.Output[str]

    def __init__(self, servers: Servers[Args], opts: ResourceOptions | None) -> None:
        """Register the component and its `Preflight`."""
        name = servers.component
        opts = refuse_duplicate_urn(component_type(servers.architecture), name, opts)
        names = ResourceNames.create(name, servers.instance, opts)
        opts = names.with_aliases(self, opts)
        inputs = servers.inputs
        super().__init__(component_type(servers.architecture), name, {}, inputs.component_options(opts))
        await_registrations_first()
        added = inputs.read(lambda: servers.args.added_metadata)
        access = labeling(access_of(self, name, servers.args.connection), added)
        record_instance(servers.instance, inputs.given_namespace)
        inputs.warn(self, lambda: (f"instance {name}: {warning}" for warning in servers.warnings() if warning))
        self._resource_args = servers.resource_args()
        preflight = Preflight(
            name,
            access.connection,
            self._resource_args,
            component_names=names.preflight_input,
            provider_id=access.provider_id,
            pending_objects=inputs.pending_objects(opts),
            opts=inputs.preflight_options(self, opts),
        )
        track_manual_changes(self, preflight)
        self._servers = servers
        self._children = Children(self, inputs, access, servers.identity, preflight, added, names)
        #: The `Downtime` resource, if `_create_prerequisites` has created one.
        self._downtime: Sequence[pulumi.Resource] = ()

    @property
    def summary(self) -> Mapping[str, pulumi.Output[Any]]:
        """All outputs, keyed by their stack export names. They include the password's Secret, never the password."""
        return {
            "namespace": self.namespace,
            "phase": self.phase,
            "conditions": self.conditions,
            "endpoints": self.endpoints,
            "connectionSecrets": self.connection_secrets,
            "secretName": self.secret_name,
            "secretKey": self.secret_key,
            "serverVersion": self.server_version,
        }

    def _create_prerequisites(
        self, certificate: Sequence[pulumi.Resource], *more: pulumi.Resource
    ) -> PrerequisiteGuard:
        """Create the resources that must exist before the first Pod.

        Returns the `PrerequisiteGuard`, on which the workloads must depend. It depends on all these resources, on
        `certificate`, and on the topology's own prerequisites in `more`.
        """
        children = self._children
        servers = self._servers
        auth = self._servers.args.auth
        children.preflight.add_object("v1", "Secret", connection_secret_name(servers.instance))
        generated = None if auth.password_secret else secret_name(servers.instance)
        secrets = [*children.passwords(servers.instance, generated, servers.derive(lambda: auth.rotate)), *certificate]
        self._code = children.code(agent_name(servers.instance), lambda: servers.code)
        resources = [
            *secrets,
            self._code,
            *(
                children.disruption_budget(name, labels, protects_copies=servers.args.replicas > 0)
                for name, labels in servers.budgets().items()
            ),
            *create_services(children, servers),
            *create_network_policy(children, servers),
            *create_agent_resources(children, servers),
            *create_jobs(children, servers, secrets, self._code),
        ]
        resources += [*create_upgrade_backup(children, servers, resources), *more]
        if servers.args.may_stop_pods:
            opts = children.unprotected().options(*resources)
            self._downtime = [Downtime(servers.component, children.preflight, opts)]
        # If the update has a downtime, the ConfigMap is written only after the old Pods have stopped.
        # A Pod of the old template could not restart with the new settings.
        settings = children.config_map(config_name(servers.instance), servers.derive(servers.files), *self._downtime)
        return PrerequisiteGuard(servers.component, children.preflight, children.options(*resources, settings))

    def _set_outputs(self, assignment: SlotAssignment | PrimaryAssignment) -> None:
        """Set the outputs that all topologies share, from the spec and the resource that reconciles the servers."""
        self.namespace = self._servers.inputs.output(lambda: self._servers.args.namespace)
        self.phase = assignment.phase
        self.conditions = assignment.conditions.apply(_unhealthy)
        endpoints = assignment.endpoints.apply(lambda reported: reported or self._endpoints_from_spec())
        # The ID is unknown until the instance exists, so nothing tries to connect during its first preview.
        self.endpoints = assignment.id.apply(lambda _: endpoints)
        names = self._servers.inputs.output(lambda: {one.user: one.name for one in self._servers.connection_secrets})
        self.connection_secrets = connection_secrets_output(self._servers.component, names, assignment.id)
        self.secret_name = self._servers.inputs.output(lambda: self._servers.password.name)
        self.secret_key = self._servers.inputs.output(lambda: self._servers.password.key)
        self.server_version = assignment.server_version

    def _endpoints_from_spec(self) -> pulumi.Output[dict[str, Any]]:
        """Compute the in-cluster endpoints from the spec.

        The assignment normally outputs them. In a unit test with Pulumi's mocks, no provider runs, so it does not.
        """
        props = pulumi.Output.all(**{key: self._resource_args.get(key) for key in input_keys()})
        return props.apply(lambda known: endpoint_outputs(parse_inputs(known))["endpoints"])
