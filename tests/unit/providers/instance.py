"""The provider inputs and the object names of a sample instance."""

from typing import Any

from tests.unit.kube.fake_api import FakeApi

OWNER, OTHER = "acme/valkey/prod/sessions", "acme/valkey/dev/sessions"
NAMESPACE = "/api/v1/namespaces/valkey"
SECRET = f"{NAMESPACE}/secrets/sessions-auth"
SET = "/apis/apps/v1/namespaces/valkey/statefulsets/sessions-s0"
STATUS = f"{NAMESPACE}/configmaps/sessions-status"


def props(fake: FakeApi, **more: Any) -> dict[str, Any]:
    return {
        "kubeconfig": fake.kubeconfig,
        "transport": "portForward",
        "owner": OWNER,
        "namespace": "valkey",
        "instance": "sessions",
        "__provider": "pickled",
        **more,
    }


OBJECTS = [
    {"apiVersion": "v1", "kind": "Secret", "name": "sessions-auth"},
    {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "sessions-s0"},
]
