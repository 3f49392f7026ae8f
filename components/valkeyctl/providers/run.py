"""The state that the providers share during one preview or update, and the request through which they receive it."""

from collections.abc import Generator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass

from valkeyctl.kube.pods.volumes import Claim
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.observe.pending import PlannedTemplates
from valkeyctl.operations.steps.updater import DriftObservation
from valkeyctl.providers.detailed_diff import ChangedInputs
from valkeyctl.providers.pulumi_compat import EngineConnection, PulumiEngine, adapt_server, find_request_urn
from valkeyctl.providers.replace_guard import KnownConnections, KnownResources, ResourceKey


class Run:
    """The data that provider calls pass to later calls within one preview or update.

    Pulumi starts a new provider process for each run, so the data lasts for exactly one. Outputs could not carry it:
    they are stored, and a delete receives those of the previous run.

    Attributes:
        has_downtime: Whether `Preflight` has planned a downtime, by `Request.instance_key`. If so, the other resources
            preview no rolling update. All Pods restart together, and the new settings may not work with the old Pods.
        outdated_claims: The PVCs that `Preflight` will mark for replacement, by the same key.
        templates: The Pod templates that Pulumi will write, by the resource that rolls them out and by workload.
        has_valid_tokens: Whether an assignment's `diff` has just confirmed the tokens of its agents.
        refreshed: What each assignment's `read` observed, so that its `diff` need not query every server again.
    """

    def __init__(self) -> None:
        self.connections = KnownConnections()
        self.resources = KnownResources()
        self.changed_inputs = ChangedInputs()
        self.has_downtime: dict[ResourceKey, bool] = {}
        self.outdated_claims: dict[ResourceKey, Sequence[Claim]] = {}
        self.templates: dict[ResourceKey, PlannedTemplates] = {}
        self.has_valid_tokens: dict[ResourceKey, bool] = {}
        self.refreshed: dict[ResourceKey, DriftObservation] = {}
        self._engine: EngineConnection | None = None

    def start(self) -> None:
        """Adapt the provider process, and connect to the engine. Idempotent. Raises PulumiCompatError."""
        if self._engine is None:
            self._engine = adapt_server()

    @contextmanager
    def request(self, key: ResourceKey, *, in_refresh: bool = False) -> Generator[Request]:
        """Wrap a provider method. If the Pulumi CLI exits, the process gives the method time to stop."""
        urn = find_request_urn() or ""
        engine = PulumiEngine(self._engine, urn, in_refresh=in_refresh)
        with self._engine.serving() if self._engine else nullcontext():
            yield Request(self, key, engine, urn, in_refresh)


@dataclass(frozen=True)
class Request:
    """One call of a provider method for one resource.

    Attributes:
        urn: The resource's URN, or "" if the SDK does not reveal it. `key` identifies the resource.
        in_refresh: Whether the call belongs to a refresh, whose `diff` compares with the previous inputs.
    """

    run: Run
    key: ResourceKey
    engine: Engine
    urn: str = ""
    in_refresh: bool = False

    def instance_key(self, owner: str) -> ResourceKey:
        """Return a key that all resources of the instance share: its API server, namespace and owner annotation."""
        return ResourceKey("instance", self.key.server, self.key.namespace, owner, None)
