"""Faults and Sentinel changes in a `replica` and a `failover` instance without volumes.

The steps share one stack and run in order. Only the last one loses data.
"""

import pytest

from tests.e2e.harness.group_pair import GroupPair
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import STEADY_GAP_MS, sentinel_section
from tests.e2e.journeys.steps import delete_pods

pytestmark = pytest.mark.xdist_group("without-volumes")


def all_pods(groups: GroupPair) -> list[str]:
    return [pod for state in groups.healed().values() for pod in (*state.servers, *state.sentinels)]


def test_outputs_name_the_endpoints(groups: GroupPair) -> None:
    outputs, namespace = groups.stack.outputs(), groups.stack.namespace
    for group in groups.instances:
        output, endpoints = outputs[group.name], outputs[group.name]["endpoints"]
        assert (output["serverVersion"], output["conditions"]) == (group.ready().primary.version, [])
        assert endpoints["uri"] == f"valkey://{group.rw}.{namespace}.svc:6379"
        assert endpoints["replicas"] == f"valkey://{group.ro}.{namespace}.svc:6379"
        assert len(endpoints.get("sentinels", [])) == group.sentinels
        assert endpoints.get("primaryName") == (f"{namespace}.{group.name}" if group.sentinels else None)


def test_sentinels_scale_and_restart_with_edited_passwords(groups: GroupPair, kube: Kube) -> None:
    stack, orders, before = groups.stack, groups.instances[1], groups.pod_uids()
    primary, secret = orders.primary(), stack.outputs()[orders.name]["sentinelSecretName"]
    system = {"_operator": "another for operators", "_sentinel": "another for Sentinels"}
    # Start the writers first: a new one would read the edited password, which the Sentinels do not accept yet.
    with orders.writing(max_gap_ms=STEADY_GAP_MS) as records:
        stack.merge(orders.name, sentinel=sentinel_section(replicas=5))
        stack.up()
        orders.with_sentinels(5).ready()
        stack.merge(orders.name, sentinel=sentinel_section())
        stack.up()
        orders.ready()

        kube.patch("secrets", stack.namespace, f"{secret}-system", {"stringData": system})
        kube.patch("secrets", stack.namespace, secret, {"stringData": {"password": "another for clients"}})
        assert "restart Sentinels" in stack.run("up", "--yes", timeout_s=360).output
    assert orders.missing(records) == []
    assert (groups.pod_uids(), orders.ready().primary.pod) == (before, primary)
    orders.client.remove()
    orders.client.start()


def test_graceful_deletion_of_all_pods_loses_no_data(groups: GroupPair, kube: Kube) -> None:
    """Each primary delays its shutdown until a new replica has synced, even as the Sentinels restart."""
    pods = all_pods(groups)
    with groups.writing():
        delete_pods(kube, groups.stack.namespace, pods)
    groups.healed()
    groups.assert_nothing_lost()


def test_groups_form_again_after_losing_every_copy(groups: GroupPair) -> None:
    def sentinel_ids() -> dict[str, str]:
        return {pod: one.my_id for state in groups.healed().values() for pod, one in state.sentinels.items()}

    before, pods = sentinel_ids(), all_pods(groups)
    with groups.writing(max_gap_ms=None, must_recover=True):
        groups.instances[0].delete(pods, grace_s=0)
        assert sentinel_ids() == before
    groups.stack.run("preview", "--expect-no-changes")
