"""Tests of the agent's container, ServiceAccount token and RBAC rules."""

from typing import Any

from tests.unit.components.manifests.test_pod import template
from tests.unit.components.test_cluster import default_program, program
from valkey_components import Agent, AgentResources, Amounts, Auth, ClusterArgs, SecretKey
from valkeyctl.agent.env import read_environment

CREDENTIALS = "/var/run/secrets/kubernetes.io/serviceaccount"


def agent(args: ClusterArgs | None = None) -> dict[str, Any]:
    containers = template(args)["spec"]["initContainers"]
    assert [container["name"] for container in containers] == ["agent"]
    return containers[0]


def test_agent_parses_rendered_environment() -> None:
    env = {entry["name"]: entry for entry in agent(ClusterArgs(agent=Agent(log="json")))["env"]}
    fields = {"metadata.name": "sessions-s1-0", "metadata.namespace": "data", "status.podIP": "10.1.2.3"}
    fields |= {"status.hostIP": "192.0.2.1", "spec.nodeName": "node-1", "metadata.uid": "1f0e"}
    labels = {**template()["metadata"]["labels"], "topology.kubernetes.io/zone": "north"}
    fields |= {f"metadata.labels['{name}']": value for name, value in labels.items()}
    variables: dict[str, str] = {}
    for name, entry in env.items():
        if "value" in entry:
            variables[name] = entry["value"].replace("$(POD_NAME)", "sessions-s1-0").replace("$(POD_NAMESPACE)", "data")
        elif "fieldRef" in entry["valueFrom"]:
            variables[name] = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
    environment = read_environment(variables)
    assert (environment.pod, environment.namespace, environment.instance) == ("sessions-s1-0", "data", "sessions")
    assert environment.host == "sessions-s1-0.sessions-headless.data.svc"
    assert environment.address == "10.1.2.3"
    assert (environment.zone, environment.server_version) == ("north", (9, 1))
    assert environment.json_log
    # Kubernetes expands `$(VAR)` only from earlier entries.
    names = list(env)
    assert names.index("POD_HOST") > max(names.index("POD_NAME"), names.index("POD_NAMESPACE"))


def test_token_is_mounted_only_in_agent_container() -> None:
    spec = template()["spec"]
    assert spec["serviceAccountName"] == "sessions-agent"
    assert spec["automountServiceAccountToken"] is False
    assert default_program()["ServiceAccount sessions-agent"].inputs["automountServiceAccountToken"] is False
    tokens = [volume["name"] for volume in spec["volumes"] if "serviceAccountToken" in str(volume)]
    assert len(tokens) == 1
    token_mounts = [
        (container["name"], mount["mountPath"])
        for container in spec["initContainers"] + spec["containers"]
        for mount in container["volumeMounts"]
        if mount["name"] in tokens
    ]
    assert token_mounts == [("agent", CREDENTIALS)]


def test_role_is_restricted_to_named_objects() -> None:
    role = program(ClusterArgs(auth=Auth(password_secret=SecretKey(name="mine"))))["Role sessions-agent"].inputs
    for rule in role["rules"]:
        assert not {"*", "list", "delete", "deletecollection"} & {*rule["verbs"], *rule["resources"]}
        # Event names are not known in advance.
        assert rule.get("resourceNames") or (rule["resources"], rule["verbs"]) == (["events"], ["create"])
    secrets = [(rule["verbs"], rule["resourceNames"]) for rule in role["rules"] if rule["resources"] == ["secrets"]]
    assert secrets == [(["get", "watch"], ["mine", "sessions-system"]), (["get", "patch"], ["sessions-connection"])]


def test_agent_resources_and_image_can_be_overridden() -> None:
    assert agent()["resources"] == {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"memory": "256Mi"}}
    custom = Agent(image="mirror.example/python:3.12", resources=AgentResources(limits=Amounts(memory="128Mi")))
    container = agent(ClusterArgs(agent=custom))
    assert container["resources"] == {"requests": {}, "limits": {"memory": "128Mi"}}
    assert container["image"] == "mirror.example/python:3.12"
