"""The resolution of `bootstrap.source.instance` to the address and credentials of another instance of the stack."""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from valkeyctl.dataplane.auth.acl import BACKUP
from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.kube.labels import pod_host, primary_service_name, system_secret_name
from valkeyctl.operations.inputs.props import NAMESPACE_REFERENCE

from .cluster import ClusterArgs
from .deferred import UnresolvedError
from .instance import InstanceSettings, Location
from .jobs.backup import CaSecret
from .jobs.bootstrap import InstanceSource, SourceTls
from .replication import FailoverArgs, ReplicaArgs
from .validation import Problem, SecretKey

_Args = ClusterArgs | ReplicaArgs | FailoverArgs
_PATH = ("bootstrap", "source", "instance")


def source_instance_of(instance: InstanceSettings) -> str:
    """Return `bootstrap.source.instance`, or ""."""
    source = instance.bootstrap and instance.bootstrap.source
    return (source and source.instance) or ""


def source_instance_problems(name: str, instances: Mapping[str, InstanceSettings]) -> Iterator[Problem]:
    """Yield the problems of the reference in the instance `name`, with paths that start at the instance."""
    if not (wanted := source_instance_of(instances[name])):
        return
    source = instances.get(wanted)
    if source is None or wanted == name:
        others = ", ".join(sorted(instances.keys() - {name})) or "none"
        reason = f"must be another instance of this stack ({others}); if the move is complete, remove bootstrap"
        yield Problem(_PATH, wanted, reason)
    elif source_instance_of(source) or source.awaits_cutover:
        yield Problem(_PATH, wanted, "is itself being moved; finish that, and remove its bootstrap first")
    elif source.is_standby:
        yield Problem(_PATH, wanted, "is a standby, which has no primary; use the active instance as host")
    elif _namespaces_differ(source, instances[name]):
        yield Problem(_PATH, wanted, "is in another namespace; set host and passwordSecret instead")


def _namespaces_differ(one: InstanceSettings, other: InstanceSettings) -> bool:
    """Return whether two components are known to be apart. The instances of a stack config share one namespace."""
    with suppress(UnresolvedError):
        return isinstance(one, Location) and isinstance(other, Location) and one.namespace != other.namespace
    return False


def unresolved_source_problems(instance: InstanceSettings) -> Iterator[Problem]:
    """Yield a problem if a component gets a reference that `with_source_instance` has not resolved."""
    wanted = source_instance_of(instance)
    if wanted and not isinstance(instance.bootstrap and instance.bootstrap.source, InstanceSource):
        yield Problem(_PATH, wanted, "requires that create_instances creates both instances")


def with_source_instance(instance: _Args, instances: Mapping[str, _Args]) -> _Args:
    """Return the instance with a source that the Job can connect to. The reference must have no problem.

    The Job reads as the source's backup user, which the fence does not lock out. Raises UnresolvedError.
    """
    bootstrap = instance.bootstrap
    if bootstrap is None or bootstrap.source is None or not bootstrap.source.instance:
        return instance
    source = instances[bootstrap.source.instance]
    name = source.name or bootstrap.source.instance
    tls = None
    if source.tls is not None:
        secret = source.tls.secret_of(name)
        # All members share one certificate, which must cover the Pods but not the Services.
        host = pod_host(name, NAMESPACE_REFERENCE, pod_name(name, Member(0, 0)), source.networking.cluster_domain)
        tls = SourceTls.model_construct(ca_secret=CaSecret(name=secret), certificate_secret=secret, server_name=host)
    resolved = InstanceSource.model_construct(
        host=name if source.cluster_mode else primary_service_name(name),
        username=BACKUP,
        password_secret=SecretKey(name=system_secret_name(name), key=BACKUP),
        tls=tls,
        instance=name,
        follow=bootstrap.source.follow,
        has_policy=source.networking.policy.enabled,
    )
    return instance.model_copy(update={"bootstrap": bootstrap.model_copy(update={"source": resolved})})
