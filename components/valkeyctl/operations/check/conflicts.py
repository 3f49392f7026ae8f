"""Changes that no rolling update can make, because old and new Pods could not connect to each other (ADR 18).

They are the TLS mode, an untrusted CA, and the cluster domain. With `allowDowntime`, the update pauses the instance and
resumes it. The checks use the existing Pods instead of the previous inputs, because an update may have been killed.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import Member, join_names, pluralize
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.labels import INSTANCE_LABEL, generated_certificate_name, selector
from valkeyctl.kube.pods.discovery import SentinelDiscovery, cluster_domain_of
from valkeyctl.kube.pods.state import NODE_LOST, pod_state_of
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.storage import has_claim
from valkeyctl.kube.secrets import is_pod_running, mounted_certificates, read_certificates
from valkeyctl.operations.check.network.tls import CONFIG_PATH, check_certificates, trust_problem, wait_until_issued
from valkeyctl.operations.check.persistence.storage import volume_sets
from valkeyctl.operations.inputs.change import Change, PreflightInputs
from valkeyctl.operations.inputs.session import read_published_state
from valkeyctl.operations.steps.auth.pods import servers_using

_CONSENT_REMEDY = "Set `allowDowntime: true` for this `pulumi up`, which then stops all Pods and starts them again."
_NEW_SET_REMEDY = (
    "Revert the change, and create a new set of Sentinels with the new setting. Apply `paused: true` to each instance, "
    "and then change the setting, reference the new set and resume in a later `pulumi up`."
)


@dataclass(frozen=True)
class Conflict:
    """A change that the existing Pods could not connect to.

    Attributes:
        change: The change as a verb phrase, such as "enable TLS".
        alternative: A way to make the change without downtime, or "".
    """

    change: str
    where: str
    cause: str
    alternative: str = ""


@dataclass(frozen=True)
class ExistingPods:
    """The Pods that the Pods of the desired templates would have to connect to."""

    servers: Sequence[Object]
    own_sentinels: Sequence[Object] = ()
    shared_sentinels: Sequence[Object] = ()

    @property
    def own(self) -> Sequence[Object]:
        """The Pods that a pause stops."""
        return [*self.servers, *self.own_sentinels]

    def credentials(self, desired: Mapping[str, str | None] | None) -> dict[str, str | None]:
        """Return the `desired` reference with the certificate Secret of the running servers, or else of any server."""
        running = [pod for pod in self.servers if is_pod_running(pod)]
        secrets = [mounted_certificates(pod) for pod in running or self.servers]
        return {**(desired or {}), "tls": max(secrets, key=secrets.count, default="")}


def read_existing_pods(new: PreflightInputs) -> ExistingPods:
    """Return the running Pods. Raises KubeError.

    With `allow_downtime`, Pods that are about to run count too, and so do those that an unfinished pause is stopping.
    """
    api = new.api
    sentinels = new.sentinel_config
    consent = new.allow_downtime
    published = read_published_state(api, new) if consent else None

    def counts(pod: Object) -> bool:
        return (not terminating(pod) or bool(published and published.paused)) if consent else is_pod_running(pod)

    if not new.has_servers:
        members = SentinelDiscovery(api, new.namespace, new.instance).pods()
        return ExistingPods((), shared_sentinels=list(filter(is_pod_running, members)))
    listed = api.items(path_of("v1", "pods", new.namespace), {"labelSelector": selector(new.instance)})
    servers = list(filter(counts, listed))
    if sentinels is None:
        return ExistingPods(servers)
    members = SentinelDiscovery(api, new.namespace, sentinels.set_name).pods()
    if sentinels.own:
        return ExistingPods(servers, own_sentinels=list(filter(counts, members)))
    return ExistingPods(servers, shared_sentinels=list(filter(is_pod_running, members)))


def find_conflict(new: PreflightInputs, pods: ExistingPods) -> Conflict | None:
    """Return the first change that conflicts with `pods`, or None. Raises like `trust_problem`, or KubeError."""
    # The owner of a shared set checks its certificate.
    mounted = set(map(mounted_certificates, pods.own if new.has_servers else pods.shared_sentinels))
    secret = new.tls.secret_name if new.tls else ""
    domain = new.cluster_domain
    if any(bool(old_secret) != bool(secret) for old_secret in mounted):
        change = "enable TLS" if secret else "disable TLS"
        return Conflict(change, "networking.tls", "Pods with and without TLS cannot connect to each other")
    for pod in (*pods.own, *pods.shared_sentinels):
        if (current := cluster_domain_of(pod)) != domain:
            return Conflict(
                f"change the cluster domain to {domain}" if domain else "remove the cluster domain",
                "networking.clusterDomain",
                f"servers and Sentinels identify each other by their host names, and Pod {pod['metadata']['name']} "
                f"has {current or 'no domain'}",
            )
    return next(filter(None, (_untrusted_ca(new, old, secret) for old in sorted(mounted - {secret}))), None)


def _untrusted_ca(new: PreflightInputs, old_secret: str, secret: str) -> Conflict | None:
    """Compare two certificate Secrets. Other checks report a missing one."""
    change = f"switch to the certificate in Secret '{secret}'"
    if generated_certificate_name(new.instance) in (old_secret, secret):
        return Conflict(change, CONFIG_PATH, "a generated certificate shares its CA with no other source")
    try:
        desired = read_certificates(new.api, new.namespace, secret)
    except SecretMissingError:
        # The update may create it, and a preview must not omit a downtime that would follow.
        unknown = Conflict(f"{change}, unless its CA is trusted", CONFIG_PATH, "the Secret does not exist yet")
        return unknown if new.allow_downtime else None
    with suppress(SecretMissingError):
        current = read_certificates(new.api, new.namespace, old_secret)
        if problem := trust_problem(current, desired, old_secret):
            return Conflict(
                change,
                CONFIG_PATH,
                f"that certificate and the one in Secret '{old_secret}' do not trust each other: {problem}",
                "To avoid downtime, add both CAs to `ca.crt` in both Secrets first, and wait two minutes for the Pods "
                "to load them.",
            )
    return None


def with_downtime(change: Change) -> Change:
    """Return the change, with `credentials_until_downtime` if it needs a downtime, and preview that. Read-only.

    Raises like `find_conflict` and `require_downtime`.
    """
    new = change.new
    pods = read_existing_pods(new)
    conflict = find_conflict(new, pods)
    if conflict is None:
        return change
    require_downtime(change, pods, conflict)
    change.engine.log_planned(
        f"accept DOWNTIME because `allowDowntime` is set: pause and resume the instance to {conflict.change}. "
        f"No client is served during the restart of its {pluralize(len(pods.own), 'Pod')} and the loading of the data",
        warn=True,
    )
    return replace(change, new=replace(new, credentials_until_downtime=pods.credentials(new.credentials)))


def require_downtime(change: Change, pods: ExistingPods, conflict: Conflict) -> None:
    """Raise ChangeRefusedError unless the update can and may pause and resume the instance. Also raises KubeError."""
    remedy = next(_obstacles(change, pods), "")
    if remedy or not change.new.allow_downtime:
        raise _refusal(conflict, pods, remedy or _CONSENT_REMEDY)


def _refusal(conflict: Conflict, pods: ExistingPods, remedy: str = _CONSENT_REMEDY) -> ChangeRefusedError:
    """Return the error for a conflict that the update may not resolve with a downtime."""
    if pods.servers:
        group = "the servers"
    elif pods.own:
        group = "the instance's Sentinels"
    else:
        group = "the Sentinels"
    return ChangeRefusedError(
        f"cannot {conflict.change} while {group} are running",
        where=conflict.where,
        cause=conflict.cause,
        remedy=f"{remedy if pods.own else _NEW_SET_REMEDY} {conflict.alternative}".rstrip(),
    )


def _obstacles(change: Change, pods: ExistingPods) -> Iterator[str]:
    """Yield the remedy for each reason why this update cannot pause and resume the instance."""
    new = change.new
    published = read_published_state(new.api, new)
    if not pods.own or _shares_sentinels(new, published):
        yield _NEW_SET_REMEDY
    if new.paused:
        yield "Apply `paused: true` first, and this change in a later `pulumi up`."
    if new.source or (published and published.source):
        yield "Promote the standby, or cut over from `bootstrap.source`, and make this change in a later `pulumi up`."
    is_persistent = (published is None or published.persistent) and all(map(has_claim, pods.servers))
    if not (is_persistent and new.persistent):
        yield (
            "All Pods must stop for this change, and would lose their data. Add `persistence` first, in an earlier "
            "`pulumi up`. If the instance was never Ready, remove it from the "
            "program for one `pulumi up` instead."
        )
    for path in _fixed_changes(change, published):
        yield f"All Pods must stop for this change. Change `{path}` in a separate `pulumi up`."
    states = (pod_state_of(Member(0, 0), pod, None) for pod in pods.own)
    if stuck := [state.pod for state in states if state.reason == NODE_LOST or state.stuck_terminating]:
        yield (
            f"All Pods must stop for this change, but Kubernetes cannot stop {join_names(stuck)}. Restore or delete "
            "the Kubernetes node first."
        )


def _shares_sentinels(new: PreflightInputs, published: DesiredState | None) -> bool:
    """Return whether the instance uses the Sentinels of another owner, or other instances use its own."""
    desired = new.sentinel_config
    if any(config and not config.own for config in (desired, published and published.sentinel_config)):
        return True
    monitored = servers_using(new.api, new.namespace, desired.set_name) if desired else ()
    return any(pod["metadata"]["labels"][INSTANCE_LABEL] != new.instance for pod in monitored)


def _fixed_changes(change: Change, published: DesiredState | None) -> Iterator[str]:
    """Yield the config path of each change that needs running servers, or that could keep all Pods from starting.

    `refuse_unsafe` has the others.
    """
    if not change.is_new:
        yield from (volumes.where for volumes in volume_sets(change) if volumes.before != volumes.after)
        if change.old.version != change.new.version:
            yield "version"
    before = published and published.sentinel_config
    after = change.new.sentinel_config
    if before and after and before.replicas != after.replicas:
        yield "sentinel.replicas"


def await_issued_certificate(change: Change) -> None:
    """Wait for cert-manager, and run the checks that `Preflight` runs for an existing Secret. Read-only.

    Raises CertificateNotIssuedError, ChangeRefusedError, SecretMissingError, or API errors.
    """
    new = change.new
    tls = change.new.tls
    if tls is None:
        return
    wait_until_issued(new, tls.secret_name, change.engine)
    check_certificates(change, tls)
    if not new.allow_downtime:  # Otherwise `Downtime` stops the Pods that do not trust the CA.
        pods = read_existing_pods(new)
        if conflict := find_conflict(replace(new, cluster_domain=tls.cluster_domain), pods):
            raise _refusal(conflict, pods)
