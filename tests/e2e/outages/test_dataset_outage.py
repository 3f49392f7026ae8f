"""A node with primaries that loses power or its network, and an API server that is away: never two that take writes.

A dataset of each architecture goes through all of it, both at a time. Writers on two nodes write to each server at its
own address, and the times of what was taken show whether a former primary and its successor ever took writes side by
side.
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
#: Longer than a Lease, and than what Sentinels take.
WATCHED_S = 45
#: Each budget lets one Pod go at a time, once the one before it is back.
DRAINED_S = 240
#: Beside Sentinels it is the server that stops, as the user has it: before they call it down.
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
    """The node that all primaries are on, once they are, and none of the clients: each has a member on every node."""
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
    """Writers from each of these clients to each server's own address."""
    hosts = [server.ip for server in seen.servers.values()]
    with ExitStack() as stack:
        yield [stack.enter_context(client.rivalling(hosts)) for client in clients]


def test_an_isolated_primary_takes_no_write_beside_its_successor(both: Both) -> None:
    cut_off, was = gathered(both), both.ready()
    both.write(1000, first=4_000_000)
    with ExitStack() as stack:
        found: dict[str, list[Rivals]] = {}
        for one in both.each:
            within = client_of(one.sandbox, one.stack, instance=one.name, name=f"{one.name}-cut-off", node=cut_off)
            stack.callback(within.remove)
            found[one.name] = stack.enter_context(rivals_from([within, one.client], was[one.name]))
        # Beside them clients as applications have them, who tell for how long they had to wait.
        stack.enter_context(both.writing(in_flight=IN_FLIGHT))
        time.sleep(3)
        faults("cut", cut_off.removeprefix("node"), "all")
        time.sleep(WATCHED_S)
        both.write(100, first=5_000_000)
        faults("heal", cut_off.removeprefix("node"), "all")
        seen = both.healed()
    for one in both.each:
        successor, rivals = seen[one.name].primary, found[one.name]
        assert successor.pod != was[one.name].primary.pod
        taken = [each.number for those in rivals for each in those.taken[successor.ip]]
        assert taken, f"the successor in {one.name} took writes"
        assert side_by_side(rivals) == []
        assert one.client.lost(service(one.rw), taken) == []
    both.assert_nothing_lost()


def test_a_drained_node_takes_no_write_with_it(both: Both) -> None:
    drained, was = gathered(both), both.ready()
    both.write(500, first=9_000_000)
    kube = both.each[0].kube
    try:
        with both.writing():
            time.sleep(2)
            more = ("--ignore-daemonsets", "--delete-emptydir-data", "--force", f"--timeout={DRAINED_S}s")
            kube.by_hand(both.stack.namespace, "drain", drained, *more)
            seen = both.healed()
    finally:
        kube.by_hand(both.stack.namespace, "uncordon", drained)
    assert all(seen[name].primary.pod != one.primary.pod for name, one in was.items())
    both.assert_nothing_lost()


def test_nothing_stops_serving_while_the_api_server_is_away(both: Both) -> None:
    was = both.ready()
    with ExitStack() as stack:
        rivals = {one.name: stack.enter_context(rivals_from([one.client], was[one.name]))[0] for one in both.each}
        records = stack.enter_context(both.writing())
        faults("cut", "api", "others")
        time.sleep(WATCHED_S)
        faults("heal", "api", "others")
        eventually("Pods can be spoken to", lambda: all(map(_answers, both.each)), timeout_s=RECOVERY_TIMEOUT_S)
    seen = both.healed()
    assert all(seen[name].primary.pod == one.primary.pod for name, one in was.items())
    for name, found in rivals.items():
        assert [host for host, taken in found.taken.items() if taken] == [was[name].primary.ip], "nobody else took any"
    both.assert_nothing_lost()
    assert all(record.gap_ms < 5000 for record in records), records


def test_primaries_that_die_while_the_api_server_is_away_are_followed(both: Both) -> None:
    """Sentinels need nobody, DNS neither, which is away with it. By the Lease nobody takes over until it is back."""
    lost, was = gathered(both), both.ready()
    both.write(1000, first=8_000_000)
    faults("cut", "api", "others")
    faults("node", "kill", lost.removeprefix("node"))
    time.sleep(WATCHED_S)
    back = datetime.now(UTC)
    faults("heal", "api", "others")
    faults("node", "start", lost.removeprefix("node"))
    seen = both.healed()
    assert all(seen[name].primary.pod != one.primary.pod for name, one in was.items())
    both.assert_nothing_lost()
    watched = next(one for one in both.each if one.sentinels)
    logs = [watched.sandbox.log_of(watched.namespace, pod, "sentinel") for pod in seen[watched.name].sentinels]
    assert any(when < back for log in logs for when in _switched(log)), logs


def _switched(log: str) -> list[datetime]:
    """When a Sentinel began to name another primary."""
    found = re.findall(r"(\d+ \w+ \d+ [\d:.]+) # \+switch-master", log)
    return [datetime.strptime(when, "%d %b %Y %H:%M:%S.%f").replace(tzinfo=UTC) for when in found]


def _answers(dataset: Dataset) -> bool:
    try:
        return dataset.primary() != ""
    except (SilentError, StopIteration):
        return False
