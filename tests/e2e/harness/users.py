"""An ACL user for tests, and queries of what every server of a deployment allows a user."""

from collections.abc import Iterator
from typing import Any

from tests.e2e.harness import direct
from tests.e2e.harness.deployment import Deployment

SECRET = "logins"  # noqa: S105 - a name
PASSWORD, SECOND_PASSWORD = 'blue "pässword" \\x', "green-password"
READER = {
    "name": "reader",
    "passwordSecret": {"name": SECRET, "keys": ["blue", "green"]},
    "commands": {"allow": ["@read", "@connection"]},
    "keys": {"readOnly": ["shared:*"]},
}


def create_secret(deployment: Deployment[Any], **values: str) -> None:
    """Create the Secret of `READER`."""
    body = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": SECRET}, "stringData": values}
    deployment.instances[0].kube.create("secrets", deployment.stack.namespace, body)


def accepted(deployment: Deployment[Any], user: str, password: str) -> set[bool]:
    """Return the distinct answers of the servers to whether the user can authenticate."""

    def accepts(server: direct.Session) -> bool:
        try:
            server.execute("AUTH", user, password)
        except direct.UnreachableError as error:  # valkey-py treats WRONGPASS as a connection error.
            if "invalid username-password" not in str(error):
                raise
            return False
        return True

    return {accepts(server) for server in _servers(deployment)}


def permitted(deployment: Deployment[Any], user: str, password: str, command: str) -> set[bool]:
    """Run the command as the user on every server, and return the distinct answers to whether the ACL allowed it."""

    def permits(server: direct.Session) -> bool:
        server.execute("AUTH", user, password)
        try:
            server.execute(*command.split())
        except direct.CommandRejectedError as error:
            return "no permissions" not in str(error).lower()
        return True

    return {permits(server) for server in _servers(deployment)}


def pods_with_warning(deployment: Deployment[Any], reason: str, text: str) -> set[str]:
    """Return the Pods that have a Warning Event with this reason, and `text` in its message."""
    events = deployment.instances[0].kube.items("events", deployment.stack.namespace)
    return {
        event["involvedObject"]["name"]
        for event in events
        if (event.get("type"), event.get("reason")) == ("Warning", reason) and text in event["message"]
    }


def _servers(deployment: Deployment[Any]) -> Iterator[direct.Session]:
    pids = direct.processes(direct.SERVER)
    for instance in deployment.instances:
        for pod in instance.pods().values():
            with direct.connect(pod, pids=pids) as server:
                yield server
