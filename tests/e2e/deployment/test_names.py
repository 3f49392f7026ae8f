"""The namespace of a provider, the argument `name`, and aliases, with the real Pulumi engine."""

from tests.e2e.harness.client import PYTHON
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import sources
from tests.e2e.harness.sandbox import Sandbox

PROGRAM = f"""
import pulumi
import pulumi_kubernetes as kubernetes
from valkey_components import ValkeyReplica

SPEC = dict(
    replicas=0,
    persistence=dict(size="256Mi", reclaim_policy="Delete"),
    resources=dict(requests=dict(cpu="10m", memory="32Mi"), limits=dict(memory="64Mi")),
    agent=dict(image={PYTHON!r}),
    exporter=dict(enabled=False),
)
shop = pulumi.ComponentResource("acme:index:Shop", "shop")
before = pulumi.Alias(name="cache", parent=pulumi.ROOT_STACK_RESOURCE)


def cache(component, args, **options):
    ValkeyReplica(component, SPEC | args, pulumi.ResourceOptions(provider=provider, **options))


"""
MOVED = "cache('shop-cache', dict(name='cache'), parent=shop)"


def test_instance_stays_in_place_while_its_component_moves(sandbox: Sandbox, kube: Kube) -> None:
    home = sandbox.namespace
    other = f"{home}-b"
    kube.create_namespace(home)
    stack = sandbox.stack(main="", site=sources())

    def declare(*lines: str, namespace: str = home) -> None:
        provider = f"provider = kubernetes.Provider('tenant', namespace={namespace!r})"
        (stack.project / "__main__.py").write_text("\n".join((PROGRAM, provider, *lines)))

    def refusal() -> str:
        result = stack.run("preview", "--refresh=false", expect=-1)
        result.assert_no_own_traceback()
        return result.output

    declare("cache('cache', {})")
    stack.up()
    assert kube.get("pods", home, "cache-s0-0")

    declare("cache('shop-cache', dict(name='cache'), parent=shop, aliases=[before])")
    assert stack.up().changes() == {}

    declare(MOVED, f"cache('tenant-b', dict(name='cache', namespace={other!r}), parent=shop)")
    changes = stack.run("preview").changes()
    assert changes["PersistentVolumeClaim data-tenant-b-s0-0"] == "create"
    assert [resource for resource in changes if "tenant-b" not in resource] == []

    declare(MOVED, namespace=other)
    assert f'namespace="{home}"' in refusal()

    declare(MOVED, "cache('twin', dict(name='cache'))")
    assert f"two components declare the instance {home}/cache" in refusal()
