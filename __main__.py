"""The Pulumi program: deploys the Valkey instances in the stack config to Kubernetes."""

import atexit
import gc

import pulumi

from components import ManagedProvider, Namespace, create_instances
from settings import load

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
)


def options(name: str) -> pulumi.ResourceOptions:
    """Return the resource options of the instance `name`."""
    protect = name in settings.protected or None
    return pulumi.ResourceOptions(providers=[kubernetes], depends_on=[namespace], protect=protect)


for name, instance in create_instances(settings.instances, options).items():
    pulumi.export(name, instance.summary)
