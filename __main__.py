"""The Pulumi program: deploys the Valkey instances in the stack config to Kubernetes."""

import asyncio
import atexit
import gc

import pulumi

from valkey_components import ManagedProvider, Namespace, create_instances
from valkey_components.settings import load

# Most objects are classes of the Kubernetes SDK, which never become garbage. Scan them rarely, and not at the exit.
gc.set_threshold(100_000)
atexit.register(gc.freeze)

settings = load()
kubernetes = ManagedProvider("kubernetes", settings.connection)
namespace = Namespace(
    settings.namespace,
    connection=settings.connection,
    namespace=settings.namespace,
    owner=f"{pulumi.get_organization()}/{pulumi.get_project()}/{pulumi.get_stack()}",
    instances=sorted(settings.instances),
    sentinel_owners=settings.external_sentinel_owners,
    metadata=settings.namespace_metadata,
)


def options(name: str) -> pulumi.ResourceOptions:
    """Return the resource options of the instance `name`."""
    protect = name in settings.protected or None
    return pulumi.ResourceOptions(providers=[kubernetes], depends_on=[namespace], protect=protect)


async def main() -> pulumi.Inputs:
    """Declare the instances, and return the outputs of the stack."""
    # Let the registrations above reach Pulumi, so that it starts the providers while the Kubernetes SDK loads.
    await asyncio.sleep(0.05)
    return {name: instance.summary for name, instance in create_instances(settings.instances, options).items()}


pulumi.run(main)
