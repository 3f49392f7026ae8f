"""Replication groups during node isolation, drain, power loss and API server outages, without split brain.

Each test runs on a `replica` and a `failover` instance at the same time. Writers connect to every server directly,
and their timestamps show whether the old and the new primary ever accepted writes concurrently.
"""

import re
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime

import pytest

from tests.e2e.harness.both import Both
from tests.e2e.harness.client import Client, service
from tests.e2e.harness.dataset import FAILOVER, IN_FLIGHT, RECOVERY_TIMEOUT_S, Dataset, client_of, watching
from tests.e2e.harness.dataset_probe import Seen
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.probe import SilentError
from tests.e2e.harness.writer import Rivals, side_by_side
from tests.e2e.platform.platform import local

pytestmark = [pytest.mark.usefixtures("repaired"), pytest.mark.timeout(600)]
# Longer than both the Lease duration and a Sentinel failover.
WATCHED_S = 45
# Each PodDisruptionBudget allows one eviction at a time, after the previous Pod is Ready again.
DRAINED_S = 240
# With Sentinels, fencing depends on these settings: an isolated primary rejects writes before it is declared down.
FENCED = {
    "minReplicasToWrite": 1,
    "minReplicasMaxLagSeconds": 1,
    "sentinel": watching(downAfterMilliseconds=5000),
}


def faults(*command: str) -> None:
    done = local(*command)
    assert done.code == 0, done.err


def node_of(dataset: Dataset, pod: str) -> str:
    return (dataset.kube.get("pods", dataset.namespace, pod) or {})["spec"]["nodeName"]


def gathered(both: Both) -> str:
    """Move all primaries to one Kubernetes node that runs no client Pod, and return its name.

    Relies on each instance having a member on every node.
    """
    pods = both.each[0].kube.items("pods", both.stack.namespace)
    spared = {pod["spec"]["nodeName"] for pod in pods if pod["metadata"]["name"].endswith("-client")}
    node = next(pod["spec"]["nodeName"] for pod in pods if pod["spec"]["nodeName"] not in spared)
    for dataset in both.each:
        there = next(o for o in range(dataset.replicas + 1) if node_of(dataset, dataset.pod(o)) == node)
        dataset.configure(primary=there, **(FENCED if dataset.architecture == FAILOVER else {}))
    both.stack.up()
    assert {node_of(dataset, dataset.primary()) for dataset in both.each} == {node}
    return node


@contextmanager
def rivals_from(clients: Iterable[Client], seen: Seen) -> Iterator[list[Rivals]]:
    """Write from each client to every server directly during the block."""
    hosts = [server.ip for server in seen.servers.values()]
    with ExitStack() as stack:
        yield [stack.enter_context(client.rivalling(hosts)) for client in clients]


def test_an_isolated_primary_takes_no_write_beside_its_successor(both: Both) -> None:
    cut_off, before = gathered(both), both.ready()
    both.write(1000, first=4_000_000)
    with ExitStack() as stack:
        found: dict[str, list[Rivals]] = {}
        for instance in both.each:
            isolated_client = client_of(
                instance.sandbox, instance.stack, instance=instance.name, name=f"{instance.name}-cut-off", node=cut_off
            )
            stack.callback(isolated_client.remove)
            found[instance.name] = stack.enter_context(
                rivals_from([isolated_client, instance.client], before[instance.name])
            )
        # Also run ordinary application clients, which measure the write gap.
        stack.enter_context(both.writing(in_flight=IN_FLIGHT))
        time.sleep(3)
        faults("cut", cut_off.removeprefix("node"), "all")
        time.sleep(WATCHED_S)
        both.write(100, first=5_000_000)
        faults("heal", cut_off.removeprefix("node"), "all")
        observed = both.healed()
    for instance in both.each:
        successor, rivals = observed[instance.name].primary, found[instance.name]
        assert successor.pod != before[instance.name].primary.pod
        accepted = [each.number for records in rivals for each in records.taken[successor.ip]]
        assert accepted, f"the successor in {instance.name} took writes"
        assert side_by_side(rivals) == []
        assert instance.client.lost(service(instance.rw), accepted) == []
    both.assert_nothing_lost()


def test_a_drained_node_takes_no_write_with_it(both: Both) -> None:
    drained, before = gathered(both), both.ready()
    both.write(500, first=9_000_000)
    kube = both.each[0].kube
    try:
        with both.writing():
            time.sleep(2)
            more = ("--ignore-daemonsets", "--delete-emptydir-data", "--force", f"--timeout={DRAINED_S}s")
            kube.by_hand(both.stack.namespace, "drain", drained, *more)
            observed = both.healed()
    finally:
        kube.by_hand(both.stack.namespace, "uncordon", drained)
    assert all(observed[name].primary.pod != instance.primary.pod for name, instance in before.items())
    both.assert_nothing_lost()


def test_nothing_stops_serving_while_the_api_server_is_away(both: Both) -> None:
    before = both.ready()
    with ExitStack() as stack:
        rivals = {
            instance.name: stack.enter_context(rivals_from([instance.client], before[instance.name]))[0]
            for instance in both.each
        }
        records = stack.enter_context(both.writing())
        faults("cut", "api", "others")
        time.sleep(WATCHED_S)
        faults("heal", "api", "others")
        eventually("Pods can be spoken to", lambda: all(map(_has_primary, both.each)), timeout_s=RECOVERY_TIMEOUT_S)
    observed = both.healed()
    assert all(observed[name].primary.pod == instance.primary.pod for name, instance in before.items())
    for name, found in rivals.items():
        assert [host for host, accepted in found.taken.items() if accepted] == [before[name].primary.ip], (
            "nobody else took any"
        )
    both.assert_nothing_lost()
    assert all(record.gap_ms < 5000 for record in records), records


def test_primaries_that_die_while_the_api_server_is_away_are_followed(both: Both) -> None:
    """Check that Sentinels fail over without the API server or DNS. Lease failover waits for the API server."""
    lost, before = gathered(both), both.ready()
    both.write(1000, first=8_000_000)
    faults("cut", "api", "others")
    faults("node", "kill", lost.removeprefix("node"))
    time.sleep(WATCHED_S)
    restored_at = datetime.now(UTC)
    faults("heal", "api", "others")
    faults("node", "start", lost.removeprefix("node"))
    observed = both.healed()
    assert all(observed[name].primary.pod != instance.primary.pod for name, instance in before.items())
    both.assert_nothing_lost()
    watched = next(instance for instance in both.each if instance.sentinels)
    logs = [watched.sandbox.log_of(watched.namespace, pod, "sentinel") for pod in observed[watched.name].sentinels]
    assert any(when < restored_at for log in logs for when in _failover_times(log)), logs


def _failover_times(log: str) -> list[datetime]:
    """Return the times of the `+switch-master` entries in a Sentinel log."""
    found = re.findall(r"(\d+ \w+ \d+ [\d:.]+) # \+switch-master", log)
    return [datetime.strptime(when, "%d %b %Y %H:%M:%S.%f").replace(tzinfo=UTC) for when in found]


def _has_primary(dataset: Dataset) -> bool:
    try:
        return dataset.primary() != ""
    except (SilentError, StopIteration):
        return False
