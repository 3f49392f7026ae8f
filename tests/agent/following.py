"""A `replica` instance of real agents and servers that the real `PrimaryAssignment` provider makes follow a source."""

import select
import socket
import threading
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.agent.group_pods import INSTANCE, OWNER, PODS, GroupPods
from tests.agent.pods import NAMESPACE
from tests.dataplane.background import Background
from tests.dataplane.servers import PORT, REDIS, Server, new_address
from tests.support.desired_states import group_state
from tests.support.passwords import secret_object
from tests.unit.kube import pod_builders
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.labels import system_credentials, system_secret_name
from valkeyctl.kube.leases.primary import DEFAULT_DURATION_S
from valkeyctl.kube.leases.reconcile import ensure_lease
from valkeyctl.kube.records.desired_state import KEY, ensure_desired_state, read_desired_state, render_desired_state
from valkeyctl.kube.records.status import ensure_status
from valkeyctl.providers.assignment import PrimaryAssignmentProvider

SECRETS = f"/api/v1/namespaces/{NAMESPACE}/secrets"
SOURCE_PASSWORD = "the source's password"  # noqa: S105 - only for the test server


@contextmanager
def source_server(folder: Path, version: str = REDIS, *, cluster: bool = False, **options: str) -> Generator[Server]:
    """Run a source with the password `SOURCE_PASSWORD`. `options` are directives, with _ for -."""
    settings = {"requirepass": SOURCE_PASSWORD, "repl-ping-replica-period": "1"}
    settings |= {name.replace("_", "-"): value for name, value in options.items()}
    folder.mkdir(exist_ok=True)
    server = Server(version, "source", new_address(), folder, settings, cluster_mode=cluster)
    server.start()
    try:
        server.await_ping()
        yield server
    finally:
        server.kill()


def source_input(server: Server, **more: Any) -> dict[str, Any]:
    """Return the `source` input for a server, with the password in the Secret `old`."""
    return {"host": server.address, "port": float(PORT), "password": {"secretName": "old", "key": "password"}, **more}


@dataclass
class FollowingPods(GroupPods):
    """The Pods, their StatefulSet controller, and Pulumi's state of the `PrimaryAssignment`."""

    revision: str = "r1"
    inputs: dict[str, Any] = field(default_factory=dict[str, Any])
    outputs: dict[str, Any] = field(default_factory=dict[str, Any])
    replaced: list[Member] = field(default_factory=list[Member])
    #: Keeps the controller from also replacing a Pod that a test is replacing.
    starting: threading.RLock = field(default_factory=threading.RLock)

    def prepare(self) -> None:
        """Create what exists before the first `PrimaryAssignment`. No desired state is published yet."""
        (self.root / "hosts").write_text("127.0.0.1 localhost\n")
        for ensure in (ensure_lease, ensure_status, ensure_desired_state):
            ensure(self.api, NAMESPACE, INSTANCE, OWNER, architecture="replica")
        self.fake.put(f"{SECRETS}/{system_secret_name(INSTANCE)}", secret_object())
        self.store_secret("old", {"password": SOURCE_PASSWORD})
        self.declare(self.revision)

    def store_secret(self, name: str, data: Mapping[str, str]) -> None:
        """Create or replace a Secret."""
        self.fake.put(f"{SECRETS}/{name}", secret_object(data))

    def declare(self, revision: str) -> None:
        """Write the StatefulSet with a template of `revision`."""
        self.revision = revision
        manifest = pod_builders.workload(0, revision=revision, replicas=len(self.spec.members))
        labels = pod_builders.labels(0, INSTANCE)
        manifest["metadata"] = {"name": f"{INSTANCE}-s0", "namespace": NAMESPACE, "uid": "set", "labels": labels}
        manifest["spec"]["selector"]["matchLabels"] = labels
        self.fake.put(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{INSTANCE}-s0", manifest)

    def start_pod(self, member: Member, *, empty: bool = False) -> None:
        """Start a Pod of the current revision, with the desired state as the kubelet would mount it now."""
        self.mount_desired_state()
        with self.starting:
            super().start_pod(member, empty=empty)
        pod = self.pods[member]
        manifest = pod_builders.pod(0, member.ordinal, revision=self.revision, podIP=pod.address)
        manifest["metadata"] |= {"name": pod.name, "namespace": NAMESPACE, "generateName": f"{INSTANCE}-s0-"}
        manifest["metadata"]["uid"] = pod.environment["POD_UID"]
        manifest["spec"]["nodeName"] = pod.environment["NODE_NAME"]
        manifest["metadata"]["labels"] |= pod_builders.labels(0, INSTANCE)
        manifest["metadata"]["ownerReferences"][0]["name"] = f"{INSTANCE}-s0"
        self.fake.put(f"{PODS}/{pod.name}", manifest)

    def mount_desired_state(self) -> None:
        """Update the mounted copy, as the kubelet does up to a minute after a change."""
        if (published := read_desired_state(self.api, NAMESPACE, INSTANCE)) is not None:
            (self.root / KEY).write_text(render_desired_state(published))

    def pulumi_up(self, source: Mapping[str, Any] | None, **more: Any) -> None:
        """Run `check`, and then `create` or `update`. A failure leaves Pulumi's state unchanged."""
        provider = PrimaryAssignmentProvider()
        inputs = provider.check(self.inputs, self.new_inputs(source, **more)).inputs
        result = provider.update("id", self.outputs, inputs) if self.outputs else provider.create(inputs)
        self.inputs, self.outputs = inputs, result.outs or {}

    def new_inputs(self, source: Mapping[str, Any] | None, **more: Any) -> dict[str, Any]:
        """Return the inputs of the `PrimaryAssignment`."""
        return {
            "kubeconfig": self.fake.kubeconfig,
            "transport": "direct",
            "owner": OWNER,
            "namespace": NAMESPACE,
            "instance": INSTANCE,
            "architecture": "replica",
            "replicas": float(self.spec.replicas),
            "port": float(PORT),
            "timeout_s": 60.0,
            "credentials": system_credentials(INSTANCE),
            "workload_revision": self.revision,
            "automatic_failover_s": self.desired.as_group.replication.automatic_failover_s,
            "source": source,
            **more,
        }

    def recreate_evicted_pods(self, stopping: threading.Event) -> None:
        """Act as the StatefulSet controller until `stopping` is set. Running Pods get only the first desired state."""
        while not stopping.wait(0.05):
            if not (self.root / KEY).exists():
                self.mount_desired_state()
            self.fake.stop_deleted_pods()
            with self.starting:
                for member, pod in list(self.pods.items()):
                    if f"{PODS}/{pod.name}" not in self.fake.objects:
                        pod.stop()
                        self.replaced.append(member)
                        self.start_pod(member, empty=True)


class LoadBalancer(Background):
    """A TCP proxy for the `-rw` Service of `target`. While `is_cut` is set, it closes every connection."""

    def __init__(self, target: GroupPods) -> None:
        super().__init__()
        self.target, self.address, self.is_cut = target, new_address(), False
        self._listener = socket.create_server((self.address, PORT))
        self._listener.settimeout(0.1)

    def _run(self) -> None:
        with self._listener:
            while not self._ending.is_set():
                with suppress(TimeoutError):
                    threading.Thread(target=self._forward, args=self._listener.accept()[:1], daemon=True).start()

    def _forward(self, client: socket.socket) -> None:
        with suppress(OSError, LookupError), ExitStack() as sockets:
            sockets.enter_context(client)
            server = sockets.enter_context(socket.create_connection((self.target.addresses_behind_rw()[0], PORT), 5))
            while not (self.is_cut or self._ending.is_set()):
                for sender in select.select([client, server], [], [], 0.1)[0]:
                    if not (data := sender.recv(1 << 16)):
                        return
                    (server if sender is client else client).sendall(data)


@contextmanager
def new_instance(version: str, replicas: int, *, lease: bool = True, **settings: str) -> Generator[FollowingPods]:
    """Start the Pods of an instance on which `pulumi up` has not run yet."""
    desired = group_state(
        OWNER, INSTANCE, "replica", replicas, port=PORT, automatic_failover_s=DEFAULT_DURATION_S if lease else None
    )
    stopping = threading.Event()
    pods = FollowingPods(ReplicationSpec(INSTANCE, replicas), version, settings, desired=desired)
    # The processes that the controller starts are killed when its thread exits.
    controller = threading.Thread(target=pods.recreate_evicted_pods, args=(stopping,))
    with pods:
        pods.start()
        controller.start()
        try:
            yield pods
        except Exception as error:
            error.add_note(pods.logs())
            raise
        finally:
            stopping.set()
            controller.join()
