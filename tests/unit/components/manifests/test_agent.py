"""Tests of the agent's environment and RBAC rules."""

from tests.unit.components.recording import declare
from valkeyctl.agent.env import read_environment


def test_agent_parses_rendered_environment() -> None:
    template = declare("cluster", agent={"log": "json"}).template()
    env = {entry["name"]: entry for entry in template["spec"]["initContainers"][0]["env"]}
    fields = {"metadata.name": "sessions-s1-0", "metadata.namespace": "data", "status.podIP": "10.1.2.3"}
    fields |= {"status.hostIP": "192.0.2.1", "spec.nodeName": "node-1", "metadata.uid": "1f0e"}
    fields["metadata.annotations['valkeyctl/bytecode']"] = ""
    labels = {**template["metadata"]["labels"], "topology.kubernetes.io/zone": "north"}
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


def test_role_is_restricted_to_named_objects() -> None:
    role = declare("cluster", auth={"passwordSecret": {"name": "mine"}})["Role sessions-agent"].inputs
    for rule in role["rules"]:
        assert not {"*", "list", "delete", "deletecollection"} & {*rule["verbs"], *rule["resources"]}
        # Event names are not known in advance.
        assert rule.get("resourceNames") or (rule["resources"], rule["verbs"]) == (["events"], ["create"])
    secrets = [(rule["verbs"], rule["resourceNames"]) for rule in role["rules"] if rule["resources"] == ["secrets"]]
    assert secrets == [(["get", "watch"], ["mine", "sessions-system"]), (["get", "patch"], ["sessions-connection"])]
