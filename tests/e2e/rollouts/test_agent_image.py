"""An `agent.image` whose tag names no version of Python is tested before a Pod is replaced."""

from tests.e2e.harness.replication import REPLICA, small
from tests.e2e.harness.sandbox import Sandbox
from valkey_components.config.versions import DEFAULT_VERSION, image_of


def test_an_unsuitable_image_is_refused_before_a_pod_is_replaced(sandbox: Sandbox) -> None:
    stack = sandbox.stack()

    def configure(image: str) -> None:
        stack.configure({"cache": small(REPLICA, replicas=0, agent={"image": image})})

    def pods() -> dict[str, str]:
        found = sandbox.kube.items("pods", sandbox.namespace, "app.kubernetes.io/name=valkey")
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in found}

    configure("localhost/python:unversioned")
    stack.up()
    before = pods()
    assert "cache-s0-0" in before

    configure(image_of(DEFAULT_VERSION))
    output = " ".join(stack.up(expect=-1).output.split())
    assert "it has no python" in output
    assert 'agent: {image: "python:3.15.2-slim"}' in output
    assert pods() == before
