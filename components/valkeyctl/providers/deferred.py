"""The one place where the providers import the operations, which happens on first use.

The program imports the providers to declare resources, but never calls them. Importing the operations and their Valkey
and Kubernetes clients there too would add 60% to the CPU time of its imports, in every preview and update.
"""

# ruff: noqa: PLC0415
# pyright: reportUnusedImport=false

from valkeyctl.operations.props import Props, instance_ref_of


def operations():
    """Return the package `valkeyctl.operations`, with the modules that the providers call. Its type is inferred."""
    import valkeyctl.operations.auth.rotation
    import valkeyctl.operations.backup.upgrade
    import valkeyctl.operations.bootstrap.lifecycle
    import valkeyctl.operations.bootstrap.preview
    import valkeyctl.operations.change
    import valkeyctl.operations.downtime
    import valkeyctl.operations.drift
    import valkeyctl.operations.memory.stall
    import valkeyctl.operations.namespaces
    import valkeyctl.operations.pods.agents
    import valkeyctl.operations.pods.code
    import valkeyctl.operations.preflight.chain
    import valkeyctl.operations.preflight.conflicts
    import valkeyctl.operations.preflight.immutable
    import valkeyctl.operations.preflight.preview
    import valkeyctl.operations.preflight.steps
    import valkeyctl.operations.preflight.tls
    import valkeyctl.operations.rollout.sentinels
    import valkeyctl.operations.scale_in.shards
    import valkeyctl.operations.session
    import valkeyctl.operations.teardown
    import valkeyctl.operations.topology.cluster
    import valkeyctl.operations.topology.replication
    import valkeyctl.operations.topology.source.preview
    import valkeyctl.operations.update
    import valkeyctl.operations.updater

    return valkeyctl.operations


def kube():
    """Return the package `valkeyctl.kube`, with the modules that the providers call. Its type is inferred."""
    import valkeyctl.kube.pods.discovery
    import valkeyctl.kube.records.status
    import valkeyctl.kube.secrets

    return valkeyctl.kube


def client_of(props: Props, *, retry_s: float = 0.0):
    """Return the Kubernetes client for a resource's properties. See `kube_client`."""
    return operations().session.kube_client(instance_ref_of(props), retry_s=retry_s)
