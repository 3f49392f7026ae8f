"""The Pulumi program: deploys the Valkey instances in the stack config to Kubernetes."""

import pulumi

try:
    from valkey_components import ManagedProvider, create_instances
    from valkey_components.settings import create_namespace, load
    from valkeyctl.providers.pulumi_compat import adapt_program, start_providers
except ImportError as error:
    fix = "With Python 3.15 or later active, run `pip install -r requirements.txt && pip install --no-deps -e .`"
    raise pulumi.RunError(f"this checkout is not installed\n  cause: {error}\n  fix:   {fix}") from None

adapt_program()
settings = load()
kubernetes = ManagedProvider("kubernetes", settings.connection)
namespace = create_namespace(settings)
start_providers()


def options(name: str) -> pulumi.ResourceOptions:
    """Return the resource options of the instance `name`."""
    protect = True if name in settings.protected else None
    return pulumi.ResourceOptions(providers=[kubernetes], depends_on=[namespace], protect=protect)


for name, instance in create_instances(settings.instances, options).items():
    # A preview prints a partly unknown map as changed. Through `phase`, the map is either known or left out.
    pulumi.export(name, instance.phase.apply(lambda _, summary=instance.summary: summary))
