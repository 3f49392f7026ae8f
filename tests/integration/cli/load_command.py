"""Helpers that run `valkeyctl top` and `valkeyctl rebalance` against local servers, as the user `_operator`."""

from pathlib import Path

from click.testing import CliRunner, Result

from tests.dataplane.replication_group import ReplicationGroup
from tests.dataplane.servers import Fleet
from tests.integration.providers.replication_env import PASSWORD
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.cli.main import app
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.info import minor_version_tuple

OPERATOR = {"user": acl.OPERATOR, "secretName": "sessions-auth", "key": "password"}


def add_operator(servers: Fleet | ReplicationGroup, *, cluster: bool) -> None:
    rules = acl.server_rules(cluster=cluster, version=minor_version_tuple(servers.version) or ())[acl.OPERATOR]
    for member in servers.spec.members:
        servers.execute(member, "ACL", "SETUSER", acl.OPERATOR, "on", f">{PASSWORD}", *rules)


def valkeyctl(fake: FakeApi, folder: Path, command: str, *options: str) -> Result:
    (folder / "kubeconfig").write_text(fake.kubeconfig)
    where = ["sessions", "-n", "valkey", "--kubeconfig", str(folder / "kubeconfig"), "--transport", "direct"]
    return CliRunner().invoke(app, [command, *where, *options], catch_exceptions=False)
