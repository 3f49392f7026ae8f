"""SIGKILL at the steps that `test_first_up` omits and during scaling and rollouts, plus two racing updates."""

import re

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny


def test_racing_first_ups_form_one_cluster(sandbox: Sandbox, kube: Kube) -> None:
    stacks = [sandbox.stack("same", config=tiny(shards=2)) for _ in range(2)]
    ended = [
        stack.finish(run, expect=None) for stack, run in [(s, s.start("up", "--yes", "--skip-preview")) for s in stacks]
    ]
    assert 0 in [result.code for result in ended], ended[0].output + ended[1].output
    for result in ended:
        assert "Traceback" not in result.output
        assert result.code == 0 or re.search(
            r"is locked by|held|holds|conflict|already exists|changed", result.output
        ), result.output
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)
    assert probe.spread(nodes) == [8192, 8192]
    for stack in stacks:
        stack.up()
    assert probe.layout(probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)) == probe.layout(nodes)
