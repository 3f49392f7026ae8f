"""Per-test isolation (namespace, Pulumi projects and backends), failure artifacts, and default cluster specs."""

import json
import uuid
from pathlib import Path
from typing import Any

from tests.e2e.harness.client import PYTHON, Client
from tests.e2e.harness.environment import CHECKOUT, version_keys
from tests.e2e.harness.kube import GROUPS, Kube
from tests.e2e.harness.program import Stack, create_project
from tests.support.package import isolated_python_path

INSTANCE = "sessions"
PREFIX = "e2e-"
ARTIFACTS = CHECKOUT / "tests" / ".results" / "e2e"


#: A value for `scheduling` that separates the members of each shard, and spreads the primaries across zones.
SPREAD_PRIMARIES = {
    "node": {"spread": {"shard": {"mode": "Required"}}},
    "zone": {"spread": {"primaries": {"mode": "Preferred"}}},
}


def small(**changes: Any) -> dict[str, Any]:
    """Return the spec of a low-resource cluster of 3 shards with 1 replica each. `changes` override top-level keys.

    Pass `agent={}` to run the agents on the default image, as users do. That image has no bytecode of its own, so
    a Pod starts a little later. Pass `exporter={}` to run the exporter, which is on by default.
    `automaticSwitchover` is off, so that the primaries stay where a test has observed them.
    """
    requests = {"cpu": "10m", "memory": "32Mi"}
    return {
        "agent": {"image": PYTHON},
        "exporter": {"enabled": False},
        "architecture": "cluster",
        "automaticSwitchover": False,
        "shards": 3,
        "replicas": 1,
        "persistence": False,
        "resources": {"requests": requests, "limits": {"memory": "64Mi"}},
        **version_keys(changes),
        **changes,
    }


def without_healing(**changes: Any) -> dict[str, Any]:
    """Return a `small` spec with self-healing disabled, so that a fault persists until `pulumi up` repairs it."""
    return small(**{"agent": {"heal": False, "image": PYTHON}, **changes})


def tiny(**changes: Any) -> dict[str, Any]:
    """Return a `small` spec with one shard, for tests that do not depend on the shard count."""
    return small(**{"shards": 1, "allowFewShards": True, **changes})


class Sandbox:
    """The resources of one test or module, created by the fixtures in conftest.py. `namespace` is not created here."""

    def __init__(self, kube: Kube, folder: Path, label: str, checkout: Path = CHECKOUT) -> None:
        slug = "".join(letter if letter.isalnum() else "-" for letter in label.lower()).strip("-")[:30].rstrip("-")
        self.kube, self.folder, self.label, self.checkout = kube, folder, label, checkout
        self.namespace = f"{PREFIX}{slug}-{uuid.uuid4().hex[:6]}"
        self.stacks: list[Stack] = []
        self._namespaces = {self.namespace}

    def stack(
        self,
        name: str = "test",
        *,
        config: dict[str, Any] | None = None,
        namespace: str | None = None,
        main: str | None = None,
        site: Path | None = None,
        **more: Any,
    ) -> Stack:
        """Create a stack with its own project and backend, and configure one instance (default: `small`).

        `main` is the source of an alternative program, and `site` is the directory of its installed packages.
        Reusing a `name` simulates another checkout of the same program on another machine.
        """
        number = len(self.stacks)
        project = create_project(self.folder / f"project{number}", main, self.checkout)
        stack = Stack(project, name, backend=self.folder / f"backend{number}", namespace=namespace or self.namespace)
        self._namespaces.add(stack.namespace)
        self.stacks.append(stack)
        if site:
            stack.env["PYTHONPATH"] = isolated_python_path(site)
        stack.init()
        stack.configure({INSTANCE: small() if config is None else config}, **more)
        return stack

    def client(self, stack: Stack, instance: str = INSTANCE, **more: Any) -> Client:
        """Create a client Pod that uses the Secret named in the stack outputs. `more` goes to `Client`."""
        output = stack.outputs()[instance]
        return Client(self.kube, stack.namespace, output, **more)

    def keep(self, reason: str) -> Path:
        """Save Pulumi's output, the Kubernetes objects (except Secrets) and the container logs.

        Return the directory.
        """
        folder = ARTIFACTS / self.namespace
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "why.txt").write_text(f"{self.label}\n{reason}")
        for stack in self.stacks:
            for path in sorted(stack.backend.parent.glob(f"{stack.backend.name}-*")):
                (folder / path.name).write_bytes(path.read_bytes())
        for namespace in self._namespaces:
            found = {kind: self.kube.items(kind, namespace) for kind in GROUPS if kind != "secrets"}
            (folder / f"{namespace}.json").write_text(json.dumps(found, indent=1))
            for pod in found["pods"]:
                name = pod["metadata"]["name"]
                init_containers = pod["spec"].get("initContainers", [])
                for container in (item["name"] for item in [*init_containers, *pod["spec"]["containers"]]):
                    (folder / f"{namespace}-{name}-{container}.log").write_text(self.log_of(namespace, name, container))
        return folder

    def log_of(self, namespace: str, pod: str, container: str = "server") -> str:
        """Return the log of a container, or the API server's error message if there is none."""
        return self.kube.text(f"{self.kube.path('pods', namespace, pod)}/log", container=container)

    def close(self) -> None:
        """Kill the remaining pulumi processes, and request the deletion of the namespaces."""
        for stack in self.stacks:
            stack.close()
        for namespace in self._namespaces:
            self.kube.delete_namespace(namespace)
            # The last copy of a shard would use its whole grace period, and take CPU time from the next test.
            for pod in self.kube.items("pods", namespace):
                self.kube.delete("pods", namespace, pod["metadata"]["name"], grace_s=1)
