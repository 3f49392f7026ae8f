"""A password-protected server that the product does not manage, as the source of a bootstrap."""

from contextlib import suppress

from tests.e2e.harness import dataset, direct
from tests.e2e.harness.kube import Kube, eventually
from valkey_components.config.versions import image_of

NAME = "legacy"
PASSWORD = "password-of-the-legacy-server"  # noqa: S105 - only for the test server
#: The value of `bootstrap.source`.
SPEC = {"host": NAME, "passwordSecret": {"name": NAME}}
START_TIMEOUT_S = 120


def deploy_source(kube: Kube, namespace: str) -> dict[str, dataset.Value]:
    """Run a Valkey 8.1 with the fixed dataset in an existing namespace, and return that dataset."""
    metadata = {"name": NAME, "labels": {"app": NAME}}
    files = {"password": PASSWORD, "valkey.conf": f'requirepass {PASSWORD}\nsave ""\n'}
    container = {
        "name": NAME,
        "image": image_of("8.1"),
        "imagePullPolicy": "IfNotPresent",
        "command": ["valkey-server", "/config/valkey.conf"],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "config", "mountPath": "/config"}],
    }
    spec = {
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsNonRoot": True, "runAsUser": 999, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": [{"name": "config", "secret": {"secretName": NAME}}],
    }
    service = {"selector": {"app": NAME}, "ports": [{"port": direct.SERVER.port}]}
    kube.create("secrets", namespace, {"metadata": metadata, "stringData": files})
    kube.create("services", namespace, {"metadata": metadata, "spec": service})
    eventually("the default ServiceAccount", lambda: kube.get("serviceaccounts", namespace, "default"), timeout_s=60)
    pod = kube.create("pods", namespace, {"metadata": metadata, "spec": spec})

    def fill() -> dict[str, dataset.Value] | None:
        with suppress(direct.UnreachableError), direct.connect(pod, password=PASSWORD) as server:
            count, fixed = dataset.write_fixed([server]), dataset.read_fixed([server])
            assert len(fixed) == count
            return fixed
        return None

    return eventually("the source has its keys", fill, timeout_s=START_TIMEOUT_S)


def remove_source(kube: Kube, namespace: str) -> None:
    """Delete the source and its Secret."""
    for kind in ("pods", "services", "secrets"):
        kube.delete(kind, namespace, NAME)
