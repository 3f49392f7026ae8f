"""The phases of an update that follow its stages. `update` has their order."""

from dataclasses import replace

from valkeyctl.dataplane.placement.tolerance import tolerance_in, tolerance_warning
from valkeyctl.dataplane.view import PERSISTENCE_HEALTHY, Status
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.kube.records.status import (
    InstanceStatus,
)
from valkeyctl.operations.apply.publication import ActiveSpec, publish
from valkeyctl.operations.steps.config.verify import verify_config, verify_modules
from valkeyctl.operations.steps.data_loss import await_loss_reports, forget_removed_shards
from valkeyctl.operations.steps.pods.enforcement import require_enforcement
from valkeyctl.operations.steps.pods.watch import wait_for_sidecars
from valkeyctl.operations.steps.progress import Health
from valkeyctl.operations.steps.rollout.temporary_replicas import clean_up_temporary_replicas
from valkeyctl.operations.steps.updater import AnyUpdater, UpdateContext, UpdateResult, tolerance_of

#: Seconds to wait for the first Ready Pod after the servers are reconciled. The default probe runs every 2 s.
READY_POD_TIMEOUT_S = 30.0


class Completion:
    """The last phases of an update, once the servers match the desired spec. Methods raise like those of `Updater`."""

    def __init__(self, active: ActiveSpec, context: UpdateContext) -> None:
        self._active = active
        self._context = context
        self._desired = active.desired
        self._updater = active.updater

    def verify_pods(self) -> None:
        """Wait until only the desired Pods remain, and check that their settings, modules, sidecars and code work."""
        context = self._context
        updater = self._updater
        session = updater.session
        deadline = context.reporter.deadline
        if context.formed and self._desired.replicas < EXTRA_ORDINAL:
            clean_up_temporary_replicas(self._desired, session.discovery, context)
        for warning in verify_config(session, deadline, updater, locked=self._active.bootstrap.is_locked):
            context.engine.warn(warning)
        verify_modules(session, self._desired.modules)
        wait_for_sidecars(updater.watch, session.members, deadline, context)
        if not updater.is_fenced:
            _await_ready_pod(updater, context)
        if self._active.await_new_pods():
            updater.reconcile()
        context.canary.record_completed(self._desired.members)

    def verify_isolation(self) -> None:
        """Stop a new cluster whose bus is open to every Pod, before applications get its connection Secrets.

        With TLS, the bus is open only to the holders of client certificates, which any update may introduce.
        """
        has_tls = bool((self._desired.credentials or {}).get("tls"))
        if self._desired.relies_on_policy and (has_tls or not self._context.formed):
            require_enforcement(self._updater.session.discovery, self._context)

    def record_release(self) -> str:
        """Publish that all Pods run this release, and return the release that the instance now records (ADR 31)."""
        context = self._context
        context.check_interrupted()
        return publish(self._desired, context.api, formed=context.formed, rolled_out=True)

    def load_data(self) -> None:
        """Run the restore or import that `bootstrap` requests, if one is due."""
        if not self._active.bootstrap.is_due:
            return
        # From the first key on, the agents must protect the data as they do in any formed instance.
        self._context.reporter.record_formed(self._updater.finish().health)
        self._publish_formed()
        self._active.bootstrap.run(self._updater)

    def observe_result(self) -> UpdateResult:
        """Return the final state, once the agents have reported any shard that came back empty."""
        result = self._updater.finish()
        forget_removed_shards(self._updater.session)
        await_loss_reports(self._updater.session, self._context)
        self._context.check_interrupted()  # Only the holder of the Lease may record success.
        return result

    def record_success(self, result: UpdateResult) -> None:
        """Write the final status, and warn of failing disks and of a placement that is not fault tolerant."""
        context = self._context
        for condition in result.health.conditions:
            if condition.type == PERSISTENCE_HEALTHY and condition.status is Status.FALSE:
                context.engine.warn(condition.message)
        context.reporter.succeed(_with_tolerance(result.health, self._updater, context), result.summary)
        if not context.formed:
            self._publish_formed()

    def _publish_formed(self) -> None:
        """Publish that the instance has been Ready. From now on, the agents treat empty servers as a loss of data."""
        publish(self._desired, self._context.api, formed=True)


def _with_tolerance(health: Health, updater: AnyUpdater, context: UpdateContext) -> Health:
    """Add the condition `FaultTolerant`, and warn of a new risk."""
    session = updater.session
    previous = context.previous or InstanceStatus("")
    tolerance = tolerance_of(session, health, updater.watch.read_pods(session.members))
    is_new = tolerance != tolerance_in(previous.conditions)
    if is_new and (risk := tolerance_warning(tolerance)):
        context.warn(risk)
    return replace(health, conditions=(*health.conditions, *tolerance))


def _await_ready_pod(updater: AnyUpdater, context: UpdateContext) -> None:
    """Wait until one Pod is Ready, so that resources that depend on the instance can connect to its Service.

    The readiness probes of a new cluster pass only after its slots are assigned. A timeout is only a warning: the
    servers are reconciled, and a cause such as a full volume must not block the rest of the update.
    """
    ref = updater.session.ref
    pods = list[PodState]()
    for _ in Poll("a Pod to pass its readiness probe", READY_POD_TIMEOUT_S, POLL_S, context):
        pods = updater.watch.read_pods(updater.session.members)
        if not pods or any(pod.ready and not pod.terminating for pod in pods):
            return
    context.warn(
        f"Service {ref.instance} has no endpoints: no Pod became Ready within {READY_POD_TIMEOUT_S:.0f} s. "
        f"Find the cause with `kubectl -n {ref.namespace} describe pod {pods[0].pod}`."
    )
