"""Deletion of the last copy's Pod during a rollout without volumes. The Pod must stay until its data is replicated."""

import re
import time
from typing import Any

import pytest

from tests.e2e.harness import dataset, probe
from tests.e2e.harness.client import service
from tests.e2e.harness.dataset import FAILOVER, REPLICA
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.rollouts.test_roll import NO_IMAGE, REPAIR_TIMEOUT_S, ROLL_S

FORMS = {
    "cluster": tiny(),
    "cluster of 8.1": tiny(version="8.1"),
    "by Lease": dataset.small(REPLICA, replicas=1),
    "by up": dataset.small(REPLICA, replicas=1, automaticFailover=False),
    "by Sentinels": dataset.small(FAILOVER, replicas=1),
}


@pytest.mark.parametrize("form", FORMS)
def test_a_primary_that_is_deleted_in_a_roll_takes_no_data_with_it(sandbox: Sandbox, kube: Kube, form: str) -> None:
    config: dict[str, Any] = FORMS[form]
    stack = sandbox.stack(config=config)
    stack.up()
    client = dataset.client_of(sandbox, stack)
    host = INSTANCE if config["architecture"] == "cluster" else service(f"{INSTANCE}-rw")
    written = client.write(host, 1000)

    stack.configure({INSTANCE: {**config, "restart": "now"}})
    # A cluster client that misses the new addresses of both servers never reconnects, so do not bound the gap.
    with client.writing(host, most_gap_ms=None) as record:
        running = stack.start("up", "--yes", "--skip-preview")
        mark = running.until(lambda mark: "replaced Pod" in mark)
        (gone,) = re.findall(r"s0-([01]): replaced Pod", mark)
        kube.delete("pods", sandbox.namespace, f"{INSTANCE}-s0-{1 - int(gone)}")
        stack.finish(running, timeout_s=240)
    assert client.lost(host, [*written, *record.acknowledged]) == []


def test_a_roll_that_is_stuck_is_mended_with_the_data_of_a_primary_that_was_deleted(
    sandbox: Sandbox, kube: Kube
) -> None:
    stack = sandbox.stack(config=tiny())
    stack.up()
    client = sandbox.client(stack)
    stack.configure({INSTANCE: tiny(image=NO_IMAGE)})
    stack.up(expect=-1, timeout_s=ROLL_S)
    primary = probe.primary_of(probe.ask_those_that_answer(kube, sandbox.namespace, INSTANCE), 0).pod
    with client.writing(INSTANCE, most_gap_ms=None) as record:
        time.sleep(1)
        kube.delete("pods", sandbox.namespace, primary)
        stack.configure({INSTANCE: tiny()})
        stack.up(timeout_s=REPAIR_TIMEOUT_S)
    assert client.lost(INSTANCE, record.acknowledged) == []
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
