"""The safeguards of a `failover` instance with volumes that span containers, or that only `pulumi up` can end."""

from contextlib import ExitStack, suppress

from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.replication import FAILOVER, deploy_group
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys.commands import status
from tests.e2e.journeys.steps import TIMEOUT_S


def test_blocked_primary_is_killed_and_an_empty_one_waits_for_consent(sandbox: Sandbox) -> None:
    group = deploy_group(sandbox, FAILOVER, replicas=1, persistence={"size": "256Mi", "reclaimPolicy": "Delete"})
    kube, namespace, replica = group.kube, group.namespace, group.primary()
    assert "OK" in probe.command(kube, namespace, replica, "SET key value")

    blocked = pod_processes.one(namespace, replica, pod_processes.SERVER)
    blocked.freeze()
    eventually("the blocked primary is killed", lambda: not blocked.alive, timeout_s=TIMEOUT_S)
    primary = group.healed().primary.pod
    assert primary != replica
    assert "PrimaryBlocked" in {event["reason"] for event in kube.items("events", namespace)}

    with ExitStack() as away:

        def keep_replica_away() -> None:
            """Suspend its processes, also those that the kubelet has restarted."""
            for program in (pod_processes.AGENT, pod_processes.SERVER):
                for process in pod_processes.find(namespace, program, replica).values():
                    process.freeze()
                    away.callback(process.thaw)

        def reports(role: str) -> bool:
            keep_replica_away()
            with suppress(AssertionError):  # The server is not running yet.
                return f"role:{role}" in probe.command(kube, namespace, primary, "INFO replication")
            return False

        keep_replica_away()
        assert kube.execute(namespace, primary, ["sh", "-c", "rm -r /data/appendonlydir"]).code == 0
        group.kill_server(primary)
        eventually("the empty member runs as a replica", lambda: reports("slave"), timeout_s=TIMEOUT_S)
        assert "allowDataLoss" in str(status(group.stack, group.name))

        group.stack.merge(group.name, allowDataLoss=group.stack.code(group.name))
        running = group.stack.start("up", "--yes", "--skip-preview")
        eventually("the empty member is promoted", lambda: reports("master"), timeout_s=TIMEOUT_S)
    assert "DATA LOSS" in group.stack.finish(running).output
    assert group.healed().primary.pod == primary
