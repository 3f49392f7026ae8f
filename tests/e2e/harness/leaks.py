"""A search for leaked secrets in Pulumi output and state, Kubernetes objects, logs and process listings."""

import base64
import json
from collections.abc import Iterable, Iterator
from urllib.parse import quote

from tests.e2e.harness.kube import GROUPS, Kube
from tests.e2e.harness.program import Stack

_PROCESSES = "for f in /proc/[0-9]*/cmdline /proc/[0-9]*/environ; do tr '\\0' ' ' < $f; echo; done 2>/dev/null"

SYSTEM_USERS = ("_operator", "_replication", "_exporter", "_backup", "_restore", "_admin")
SENTINEL_USERS = ("_operator", "_sentinel", "_exporter")


def secret_of(kube: Kube, namespace: str, name: str, key: str) -> str:
    """Return the decoded value of one key of a Secret."""
    secret = kube.get("secrets", namespace, name)
    assert secret is not None, f"no Secret {name}"
    return base64.b64decode(secret["data"][key]).decode()


def passwords(kube: Kube, stack: Stack) -> list[str]:
    """Return every password of the stack's instances and their Sentinels, including those of the system users."""
    found: list[str] = []
    for instance, output in stack.outputs().items():
        found.append(secret_of(kube, stack.namespace, output["secretName"], output["secretKey"]))
        found += [secret_of(kube, stack.namespace, f"{instance}-system", user) for user in SYSTEM_USERS]
        if sentinels := output.get("sentinelSecretName"):
            found.append(secret_of(kube, stack.namespace, sentinels, "password"))
            found += [secret_of(kube, stack.namespace, f"{sentinels}-system", user) for user in SENTINEL_USERS]
    return found


def encodings(secret: str) -> list[str]:
    """Return the forms in which a secret could appear: plain, base64, URL-quoted, and escaped for Python or JSON."""
    return [
        secret,
        base64.b64encode(secret.encode()).decode(),
        quote(secret, safe=""),
        repr(secret)[1:-1],
        json.dumps(secret)[1:-1],
        json.dumps(secret, ensure_ascii=False)[1:-1],
    ]


def leaks(kube: Kube, stack: Stack, namespace: str, secrets: Iterable[str]) -> list[str]:
    """Return the locations, other than Secret data, in which any of `secrets` is readable."""
    wanted = [text for secret in secrets for text in encodings(secret)]
    locations = list(_locations(kube, stack, namespace))
    assert len(locations) > 10, "too few locations were searched"
    return [where for where, text in locations if any(secret in text for secret in wanted)]


def _locations(kube: Kube, stack: Stack, namespace: str) -> Iterator[tuple[str, str]]:
    yield "stack export", stack.run("stack", "export").output
    yield "stack output", stack.run("stack", "output", "--json", "--show-secrets").output
    for result in stack.results:
        yield f"output of {result.arguments}", result.output
        if result.log.path.exists():
            yield f"events of {result.arguments}", result.log.path.read_text()
    # The backend holds the state, its backups and the update history.
    for path in stack.backend.rglob("*"):
        if path.is_file():
            yield f"backend {path.relative_to(stack.backend)}", path.read_text(errors="replace")
    for path in (stack.project / "stacks").iterdir():
        yield f"config {path.name}", path.read_text()
    for kind in GROUPS:
        for item in kube.items(kind, namespace):
            name = item["metadata"]["name"]
            # A Secret's data is supposed to hold the value, but its metadata is more widely visible.
            shown = item["metadata"] if kind == "secrets" else item
            yield f"{kind} {name}", str(shown)
            if kind == "pods":
                sidecars = [
                    entry for entry in item["spec"].get("initContainers", []) if entry.get("restartPolicy") == "Always"
                ]
                for container in [*sidecars, *item["spec"]["containers"]]:
                    where = container["name"]
                    log = kube.text(f"{kube.path('pods', namespace, name)}/log", container=where)
                    yield f"log of {name}/{where}", log
                    # The exporter's image has no shell, and the Pod spec shows the arguments of its only process.
                    if where == "metrics-exporter":
                        continue
                    done = kube.execute_with_retry(namespace, name, ["sh", "-c", _PROCESSES], container=where)
                    assert "PATH=" in done.out, f"{name}/{where}: its processes were not readable: {done.err}"
                    yield f"processes of {name}/{where}", done.out
