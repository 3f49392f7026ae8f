"""Simulated Pods of a replication group, with real agents and servers and an in-process fake API server.

This extends `pods`. Members address each other by hostname, so the agents get a hosts file in place of DNS. Each
server gets the one that its agent writes.
"""

import shutil
import subprocess
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any
from urllib.parse import parse_qs

import valkey

from tests.agent.pods import CHECKOUT, NAMESPACE, PASSWORD, Pod, Pods, eventually
from tests.dataplane.servers import PORT, new_address
from tests.support.desired_states import group_state
from tests.support.operation import ProgressLog
from tests.support.prerequisites import PRIVATE_MOUNTS
from tests.unit.kube.fake_api import FakeApi
from valkey_components.manifests import rbac
from valkeyctl.agent.env import HOSTS_VARIABLE
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.dataplane.auth.acl import DEFAULT
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.apply import reconcile_replication
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.api.errors import ApiConflictError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.endpointslices import desired_endpoints, ensure_endpoints, slice_path, write_endpoints
from valkeyctl.kube.labels import ROLE_LABEL, SERVICE_LABEL, primary_service_name, replicas_service_name, slice_names
from valkeyctl.kube.leases.primary import ensure_primary_lease
from valkeyctl.kube.leases.reconcile import ensure_lease, hold
from valkeyctl.kube.records.desired_state import KEY, DesiredState, render_desired_state, write_desired_state
from valkeyctl.kube.records.status import InstanceStatus, ensure_status, write_observed_status

_TOKEN, AGENT_TOKEN = "not-so-secret-token", "the agents'"
OWNER = "acme/valkey/test/ds"
INSTANCE = "ds"
FIRST, SECOND, THIRD = (Member(0, ordinal) for ordinal in range(3))
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
_VERBS = {"GET": "get", "PUT": "update", "PATCH": "patch", "POST": "create", "DELETE": "delete"}
# A shell command that bind-mounts the file `$0` over /etc/hosts and then runs its arguments.
_MOUNT_HOSTS = 'mount --bind "$0" /etc/hosts && exec "$@"'


def node_of(member: Member) -> str:
    """Return the name of the member's Kubernetes node."""
    return f"node{member.ordinal}"


@dataclass
class GroupPod(Pod):
    """A simulated Pod of a replication group. `group` is the group that it belongs to."""

    group: GroupPods | None = None

    @property
    def base_settings(self) -> Mapping[str, str]:
        return {
            "port": str(PORT),
            "bind": self.address,
            "dir": str(self.folder / "data"),
            "save": "",
            "appendonly": "no",
            "repl-diskless-sync-delay": "0",
            "repl-timeout": "5",
            "repl-ping-replica-period": "1",
            "shutdown-timeout": "3",
        }

    @property
    def environment(self) -> dict[str, str]:
        assert self.group is not None
        return {
            **super().environment,
            **self.group.environment,
            "VALKEY_DECLARED": str(self.group.root / KEY),
            "POD_UID": self.address,
            "NODE_NAME": node_of(self.member),
            HOSTS_VARIABLE: str(self.folder / "hosts"),
        }

    @property
    def command_prefix(self) -> tuple[str, ...]:
        assert self.group is not None
        return self.group.command_prefix

    @property
    def server_prefix(self) -> tuple[str, ...]:
        return (*self.command_prefix[:-1], str(self.folder / "hosts"))


@dataclass
class GroupPods(Pods):
    """All Pods of a replication group, as a context manager.

    `extra_env` holds extra environment variables. `after_reconcile` is a hook that `up` calls with the primary.
    While `dns_is_cached` is set, the names of replaced Pods resolve to their former addresses.
    """

    desired: DesiredState = field(default_factory=lambda: group_state(OWNER, INSTANCE, "replica", 2))
    extra_env: Mapping[str, str] = field(default_factory=dict[str, str])
    fake: FakeApi = field(default_factory=FakeApi)
    after_reconcile: Callable[[Member], None] = lambda _primary: None
    dns_is_cached: bool = False
    pod_type: type[GroupPod] = GroupPod

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables that a replication group's containers get in addition to a cluster's."""
        lease_s = self.desired.as_group.replication.automatic_failover_s
        return {
            "VALKEY_ARCHITECTURE": self.desired.architecture,
            **({} if lease_s is None else {"VALKEY_AUTOMATIC_FAILOVER": str(lease_s)}),
            **self.extra_env,
        }

    @property
    def command_prefix(self) -> tuple[str, ...]:
        """The command prefix that runs a process in a mount namespace with the test's hosts file."""
        return (*PRIVATE_MOUNTS, "sh", "-c", _MOUNT_HOSTS, str(self.root / "hosts"))

    @property
    def api(self) -> Api:
        """A client for the fake API server, with the deployer's credentials."""
        return connect(self.fake.kubeconfig, None)

    def prepare(self) -> None:
        """Create the Kubernetes objects that `pulumi up` creates before any Pod exists."""
        (self.root / "hosts").write_text("127.0.0.1 localhost\n")
        api = self.api
        ensure_lease(api, NAMESPACE, INSTANCE, OWNER)
        ensure_status(api, NAMESPACE, INSTANCE, OWNER)
        if self.desired.as_group.replication.automatic_failover_s is not None:
            ensure_primary_lease(
                api, NAMESPACE, INSTANCE, OWNER, duration_s=self.desired.as_group.replication.automatic_failover_s
            )
        ensure_endpoints(api, NAMESPACE, INSTANCE, OWNER, architecture=self.desired.architecture)
        workload = {"metadata": {"name": f"{INSTANCE}-s0", "uid": "set"}, "spec": {"replicas": len(self.spec.members)}}
        self.fake.put(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{INSTANCE}-s0", workload)
        self.publish_state(self.desired)

    def publish_state(self, desired: DesiredState) -> None:
        """Publish the desired state to the API server and to the file that simulates its ConfigMap mount."""
        self.desired = desired
        write_desired_state(self.api, NAMESPACE, desired)
        (self.root / KEY).write_text(render_desired_state(desired))

    def start(self) -> None:
        """Start all Pods, and wait until their startup probes pass."""
        self.prepare()
        for member in self.spec.members:
            self.start_pod(member)
        eventually(lambda: all(pod.probe("/started")[0] == 200 for pod in self.pods.values()), self)

    def start_pod(self, member: Member, *, empty: bool = False) -> None:
        """Start a member's Pod at a new address. It keeps the previous Pod's data unless `empty` is set."""
        folder = self.root / str(member)
        folder.mkdir(exist_ok=True)
        for name in ("run", "run-kept"):
            shutil.rmtree(folder / name, ignore_errors=True)
        if empty:
            shutil.rmtree(folder / "data", ignore_errors=True)
        pod = self.pod_type(self.spec, member, self.line, folder, new_address(), self.settings, group=self)
        self.pods[member] = pod
        (folder / "kubeconfig").write_text(self.fake.kubeconfig.replace(_TOKEN, AGENT_TOKEN + pod.address))
        names = "".join(f"{item.address} {item.host}\n" for item in self.pods.values())
        # Write in place, because the processes have this inode bind-mounted.
        if not self.dns_is_cached:
            (self.root / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        (folder / "hosts").write_text("")
        self.fake.put(
            slice_path(NAMESPACE, f"{INSTANCE}-headless-x7k2p"),
            {
                "metadata": {"labels": {SERVICE_LABEL: f"{INSTANCE}-headless"}},
                "addressType": "IPv4",
                "endpoints": [{"hostname": item.name, "addresses": [item.address]} for item in self.pods.values()],
            },
        )
        owners = [{"kind": "StatefulSet", "name": f"{INSTANCE}-s0", "controller": True}]
        running = [{"name": "server", "state": {"running": {}}}]
        self.api.delete(f"{PODS}/{pod.name}", force=True)
        self.fake.put(
            f"{PODS}/{pod.name}",
            {
                "metadata": {"name": pod.name, "uid": pod.address, "ownerReferences": owners},
                "spec": {"nodeName": node_of(member)},
                "status": {"podIP": pod.address, "containerStatuses": running},
            },
        )
        pod.start()

    def kill_pod(self, member: Member) -> None:
        """Kill a Pod as the loss of its node would. The Pod object stays in the API server."""
        self.pods[member].stop()

    def remove_pod_object(self, member: Member) -> None:
        """Remove a Pod object, which invalidates its token. Its processes keep running, as without a kubelet."""
        self.api.delete(f"{PODS}/{self.pods[member].name}", force=True)
        self.fake.revoked_tokens.add(AGENT_TOKEN + self.pods[member].address)

    def force_delete(self, member: Member, hook_s: float = 0.0) -> None:
        """Remove a Pod object, give its preStop hook `hook_s` seconds, and stop its agent and its server together."""
        self.remove_pod_object(member)
        if hook_s:
            with suppress(subprocess.TimeoutExpired):
                run_prestop(self, member, hook_s)
        agent = self.pods[member].agent
        assert agent is not None
        agent.terminate()
        self.pods[member].terminate()

    def restart_all(self, *, empty: Collection[Member] = ()) -> None:
        """Kill all Pods and start them again. The members in `empty` lose their data."""
        members = tuple(self.pods)
        for member in members:
            self.kill_pod(member)
        for member in members:
            self.start_pod(member, empty=member in empty)

    def up(self, *, deadline_s: float = 60, allow_data_loss: bool = False) -> ReplicationView:
        """Simulate `pulumi up`: take the lock, reconcile, and publish the status and the EndpointSlices."""
        with hold(self.api, NAMESPACE, INSTANCE, owner=OWNER, purpose="up of test") as lease:
            write_desired_state(self.api, NAMESPACE, self.desired)
            spec = replace(self.data_spec, accept_data_loss=allow_data_loss)
            view = reconcile_replication(
                spec, self.directory, self.dialer, deadline_s=deadline_s, operation=ProgressLog(lease.check)
            )
            self.publish_state(replace(self.desired, formed=True))
            endpoints = {
                member: replace(node.endpoint, uid=node.endpoint.address, node_name=node_of(member))
                for member, node in view.nodes.items()
            }
            primary = next(endpoints[member] for member, node in view.nodes.items() if node.upstream is None)
            self.after_reconcile(primary.member)
            status = InstanceStatus(phase="Ready", primaries={"s0": primary.pod}, formed=True)
            write_observed_status(self.api, NAMESPACE, INSTANCE, status)
            for _ in range(5):  # the agents may write concurrently
                with suppress(ApiConflictError):
                    write_endpoints(self.api, NAMESPACE, INSTANCE, desired_endpoints(primary, [*endpoints.values()]))
                    break
        return view

    @property
    def servers(self) -> Mapping[Member, Pod]:
        """The Pods by member, under the name that `tests.dataplane.replication_group.Writer` expects."""
        return self.pods

    @property
    def data_spec(self) -> ReplicationSpec:
        """The spec that `up` reconciles toward."""
        return ReplicationSpec(INSTANCE, self.desired.replicas, formed=self.desired.formed)

    def open_connection(self, member: Member) -> ServerConnection:
        """Open a connection to a server that does not reconnect, so that a test can detect a disconnect."""
        return connect_authenticated(self.pods[member].address, PORT, (PASSWORD,), 5.0, user=DEFAULT)

    def rw(self) -> tuple[str, ...]:
        """Return the Pods in the EndpointSlice of the `-rw` Service."""
        return self.fake.endpoint_pods(primary_service_name(INSTANCE))

    def ro(self) -> tuple[str, ...]:
        """Return the Pods in the EndpointSlices of the `-ro` Service."""
        return self.fake.endpoint_pods(replicas_service_name(INSTANCE))

    def addresses_behind_rw(self) -> tuple[str, ...]:
        """Return the addresses in the EndpointSlice of the `-rw` Service."""
        return tuple(str(entry["addresses"][0]) for entry in self.fake.endpoints(primary_service_name(INSTANCE)))

    def forbidden_requests(self) -> set[tuple[str, str]]:
        """Return the agents' API requests that their RBAC Role does not permit, as (verb, path)."""
        common = rbac.rules(INSTANCE, shards=1, replicas=self.desired.replicas, secret=f"{INSTANCE}-auth")
        granted = [*common, *rbac.replication_rules(INSTANCE)]
        if sentinels := self.desired.sentinel_config:
            granted.append(rbac.sentinel_rule(sentinels.set_name, sentinels.replicas))
        requests = zip(self.fake.seen, self.fake.headers, strict=True)
        agent_requests = {item for item, headers in requests if AGENT_TOKEN in headers.get("authorization", "")}
        basic_user = {("create", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews")}  # Granted to everyone.
        return {item for item in map(_request, agent_requests) if not _is_granted(item, granted)} - basic_user

    def clear_endpointslices(self) -> None:
        """Remove all endpoints from the EndpointSlices, as a manual edit would."""
        for path in self.fake.objects.keys() & {slice_path(NAMESPACE, name) for name in slice_names(INSTANCE)}:
            self.api.merge(path, {"endpoints": []})

    def delete_endpointslices_and_lock(self) -> None:
        """Delete the EndpointSlices and the reconcile lock's Lease."""
        for name in slice_names(INSTANCE):
            self.api.delete(slice_path(NAMESPACE, name))
        self.api.delete(path_of("coordination.k8s.io/v1", "leases", NAMESPACE, INSTANCE))

    def label(self, member: Member) -> str | None:
        """Return the role label of a member's Pod, or None."""
        labels: dict[str, str] = self.fake.objects[f"{PODS}/{self.pods[member].name}"]["metadata"].get("labels") or {}
        return labels.get(ROLE_LABEL)

    def execute(self, member: Member, *command: str | int) -> object:
        """Send a command to a member's server, and retry if a demotion closes the connection."""
        return _retry_on_disconnect(partial(super().execute, member, *command))

    def info(self, member: Member, section: str = "replication") -> dict[str, str]:
        """Return the fields of a section of a server's `INFO`."""
        text = str(self.execute(member, "INFO", section))
        pairs = (line.partition(":") for line in text.splitlines())
        return {name: value for name, _, value in pairs}

    def primaries(self) -> list[Member]:
        """Return the running members that report the primary role, without being fenced by a switchover."""
        servers = {member: ServerInfo(self.info(member)) for member, pod in self.pods.items() if not pod.stopped}
        return [member for member, server in servers.items() if server.is_primary and not server.is_fenced]

    def settled(self, primary: Member | None = None) -> bool:
        """Return whether there is one primary, all replicas are linked to it, and both Services route correctly.

        If `primary` is given, it must be that member.
        """
        primaries = self.primaries()
        running = [member for member, pod in self.pods.items() if not pod.stopped]
        if len(primaries) != 1 or (primary is not None and primaries != [primary]):
            return False
        others = [member for member in running if member != primaries[0]]
        host = self.pods[primaries[0]].host
        for member in others:
            info = self.info(member)
            # These fields are missing if the member was promoted after the first query.
            if info.get("master_host") != host or info.get("master_link_status") != "up":
                return False
        names = [self.pods[primaries[0]].name]
        readers = sorted(self.pods[member].name for member in others) or names
        return list(self.rw()) == names and sorted(self.ro()) == readers

    def fill(self, count: int = 50) -> dict[str, str]:
        """Write `count` keys to the primary, wait until its replicas confirm them, and return them."""
        keys = {f"key {number}": f"value {number}" for number in range(count)}
        primary = self.primaries()[0]
        with self.client(primary) as client:
            for key, value in keys.items():
                client.set(key, value)
            replicas = int(self.info(primary)["connected_slaves"])
            assert client.wait(replicas, 5000) == replicas
        return keys

    def has_keys(self, member: Member, keys: Mapping[str, str]) -> bool:
        """Return whether a member has all these keys and values."""
        return _retry_on_disconnect(partial(self._has_keys, member, keys))

    def _has_keys(self, member: Member, keys: Mapping[str, str]) -> bool:
        with self.client(member) as client:
            return all(client.get(key) == value for key, value in keys.items())

    def __exit__(self, *failure: Any) -> None:
        super().__exit__(*failure)
        self.fake.close()


def _retry_on_disconnect[Result](call: Callable[[], Result]) -> Result:
    """Call `call`, and retry up to four times if the connection is closed.

    A demoted primary's clients are disconnected once by the server and three times by its agent.
    """
    for _ in range(4):
        with suppress(valkey.ConnectionError):
            return call()
    return call()


def group_pods(line: str, desired: DesiredState, **settings: str) -> GroupPods:
    """Create the Pods for a desired state, without starting them. `settings` are server settings, with _ for -."""
    spec = ReplicationSpec(INSTANCE, desired.replicas)
    return GroupPods(spec, line, {name.replace("_", "-"): value for name, value in settings.items()}, desired=desired)


def _request(request: tuple[str, str]) -> tuple[str, str]:
    """Convert an HTTP method and target to an RBAC verb and a path. A watch's selected name joins the path."""
    method, target = request
    path, _, query = target.partition("?")
    if "labelSelector" in query:
        return "watch" if "watch=true" in query else "list", path
    if "watch=true" not in query:
        return _VERBS[method], path
    return "watch", f"{path}/{parse_qs(query)['fieldSelector'][0].removeprefix('metadata.name=')}"


def _is_granted(request: tuple[str, str], granted: Sequence[rbac.Rule]) -> bool:
    verb, path = request
    resource, _, name = path.partition(f"/namespaces/{NAMESPACE}/")[2].partition("/")
    matching = [rule for rule in granted if resource in rule["resources"] and verb in rule["verbs"]]
    return any(name in rule.get("resourceNames", [name]) for rule in matching)


def run_prestop(pods: GroupPods, member: Member, timeout_s: float = 30.0) -> str:
    """Run the preStop hook of a member's server container, and return its output."""
    result = subprocess.run(
        ["sh", str(CHECKOUT / "components" / "valkey_components" / "scripts" / "prestop.sh")],
        env=pods.pods[member].environment,
        capture_output=True,
        text=True,
        timeout=timeout_s,
        check=True,
    )
    return result.stdout


def seconds_until(condition: Any, pods: Pods, timeout_s: float = 60.0) -> float:
    """Wait until `condition` returns true, and return the elapsed seconds."""
    started = time.monotonic()
    eventually(condition, pods, timeout_s)
    return time.monotonic() - started
