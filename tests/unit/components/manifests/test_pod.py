"""Tests of the server Pod template and its StatefulSet."""

from typing import Any

import pytest

from tests.unit.components.test_cluster import default_program, program
from valkey_components import ClusterArgs


def template(args: ClusterArgs | None = None, shard: int = 0) -> dict[str, Any]:
    return (program(args) if args else default_program())[f"StatefulSet sessions-s{shard}"].inputs["spec"]["template"]


def server(args: ClusterArgs | None = None) -> dict[str, Any]:
    containers = template(args)["spec"]["containers"]
    assert [container["name"] for container in containers] == ["server", "metrics-exporter"]
    return containers[0]


def test_no_password_in_command_or_environment() -> None:
    container = server()
    assert container["command"][-1].endswith("exec sh /etc/valkey/start.sh")
    assert "args" not in container
    assert {entry["name"] for entry in container["env"]} == {"POD_NAME", "POD_NAMESPACE", "POD_IP", "POD_HOST"}
    assert "secretKeyRef" not in str(container)


def test_password_file_is_not_world_readable() -> None:
    volumes = {volume["name"]: volume for volume in template()["spec"]["volumes"]}
    assert volumes["secret"]["secret"] == {
        "secretName": "sessions-auth",
        "items": [{"key": "password", "path": "password"}],
        "defaultMode": 0o440,
    }
    assert volumes["run"]["emptyDir"]["medium"] == "Memory"


def test_owner_is_not_in_the_template() -> None:
    # Otherwise renaming the stack would replace all Pods.
    assert "valkeyctl/owner" not in str(template())
    assert "acme/valkey/dev" not in str(template())


@pytest.mark.parametrize(
    ("change", "outdated"),
    [
        ({"config": {"tcp-backlog": "100"}}, True),
        ({"config": {"hz": "20"}}, False),
        ({"image": "valkey/valkey:9.1.1"}, True),
        ({"resources": {}}, True),
        ({"persistence": {"size": "1Gi"}}, True),
        ({"agent": {"log": "json"}}, True),
        ({"auth": {"passwordSecret": {"name": "mine"}}}, True),
        ({"agent": {"image": "python:3.12"}}, True),
        ({"timeoutSeconds": 60}, False),
        ({"shards": 4}, False),
        ({"replicas": 2}, False),
        ({"restart": "now"}, True),
        ({"scheduling": {"nodeSelector": {"disk": "ssd"}}}, True),
        ({"scheduling": {"nodeSelector": {}, "tolerations": [], "node": {}}, "imagePullSecrets": []}, False),
        ({"rollout": {"maxParallelShards": 2}}, False),
        ({"primaries": {"0": 1}}, False),
        ({"slots": {"0": "0", "1": "1", "2": "2-16383"}}, False),
    ],
)
def test_template_changes_only_for_settings_that_need_restart(change: dict[str, Any], outdated: bool) -> None:  # noqa: FBT001
    programs = default_program(), program(ClusterArgs.model_validate(change))
    before, after = (one["StatefulSet sessions-s0"].inputs["spec"]["template"] for one in programs)
    revisions = {one["SlotAssignment sessions"].inputs["workload_revision"] for one in programs}
    assert (before != after) == (len(revisions) == 2) == outdated
