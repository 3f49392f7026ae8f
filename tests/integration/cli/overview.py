"""The data of `valkeyctl status` for a replication group of Valkey processes."""

from tests.integration.providers.replication_env import GroupEnv
from valkeyctl.cli.collect import Overview, overview
from valkeyctl.cli.lookup import find_instances
from valkeyctl.kube.api.client import connect


def collect_overview(stage: GroupEnv) -> Overview:
    api = connect(stage.fake.kubeconfig, None)
    (instance,) = find_instances(api, "valkey", "sessions")
    return overview(instance, "direct")
