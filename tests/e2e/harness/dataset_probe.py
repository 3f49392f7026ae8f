"""An independent health check for replication groups, based on the servers, Sentinels and EndpointSlices.

Like `probe`, which checks clusters, it shares no code with the product.
"""

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from tests.e2e.harness import direct
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.probe import SilentError, command, parse_info

ROLE = "valkeyctl/role"
_SERVER_QUERIES = ("INFO replication", "INFO server")
_SENTINEL_QUERIES = ("MYID", "MASTER NAME", "REPLICAS NAME", "SENTINELS NAME", "CKQUORUM NAME")
_BAD_FLAGS = frozenset({"s_down", "o_down", "disconnected", "failover_in_progress", "none"})


@dataclass(frozen=True)
class Server:
    """A server's Pod and its `INFO` sections. `label` is the Pod's role label, or "" if it has none."""

    pod: str
    uid: str
    ip: str
    label: str
    replication: Mapping[str, str]
    server: Mapping[str, str]

    @property
    def is_primary(self) -> bool:
        return self.replication.get("role") == "master"

    @property
    def version(self) -> str:
        return self.server["valkey_version"]

    def follows(self, other: "Server") -> bool:
        """Return whether this server replicates from `other`, by hostname or IP address."""
        host = self.replication.get("master_host", "")
        return not self.is_primary and (host == other.ip or host.startswith(f"{other.pod}."))


@dataclass(frozen=True)
class Sentinel:
    """One Sentinel's view: the replies to `SENTINEL MYID`, `MASTER`, `REPLICAS`, `SENTINELS` and `CKQUORUM`."""

    pod: str
    my_id: str
    primary: Mapping[str, str]
    replicas: tuple[Mapping[str, str], ...]
    others: tuple[Mapping[str, str], ...]
    quorum: str


@dataclass(frozen=True)
class Seen:
    """The observed state of a replication group. `behind` maps "rw" and "ro" to their EndpointSlice addresses."""

    servers: Mapping[str, Server]
    behind: Mapping[str, frozenset[str]]
    sentinels: Mapping[str, Sentinel]

    @property
    def primary(self) -> Server:
        """The first server that reports the primary role. Raises StopIteration if there is none."""
        return next(server for server in self.servers.values() if server.is_primary)

    @property
    def replicas(self) -> list[Server]:
        return [server for _, server in sorted(self.servers.items()) if not server.is_primary]


def ask(kube: Kube, namespace: str, instance: str, *, monitored: bool = False) -> Seen:
    """Observe the instance, including its Sentinels if `monitored`. Raises SilentError if a Pod does not respond."""
    servers = _pods(kube, namespace, "valkey", instance)
    sentinel_pods = _pods(kube, namespace, "valkey-sentinel", instance) if monitored else []
    with ThreadPoolExecutor(8) as pool:
        server_states = pool.map(partial(_server, at=direct.processes(direct.SERVER)), servers)
        sentinel_pids = direct.processes(direct.SENTINEL)
        sentinel_states = pool.map(
            partial(_sentinel, at=sentinel_pids, monitored=f"{namespace}.{instance}"), sentinel_pods
        )
        return Seen(
            servers={item.pod: item for item in server_states},
            behind={which: _endpoint_addresses(kube, namespace, f"{instance}-{which}") for which in ("rw", "ro")},
            sentinels={item.pod: item for item in sentinel_states},
        )


def faults(seen: Seen, instance: str, replicas: int, sentinels: int = 0) -> list[str]:
    """Return a description of each deviation from a Ready instance, or an empty list.

    Role labels are not checked, because they lag by a few seconds. See `faults_of_labels`.
    """
    desired = {f"{instance}-s0-{ordinal}" for ordinal in range(replicas + 1)}
    problems = [f"no Pod {name}" for name in sorted(desired - set(seen.servers))]
    problems += [f"{name} is not declared" for name in sorted(set(seen.servers) - desired)]
    primaries = [server for server in seen.servers.values() if server.is_primary]
    if len(primaries) != 1:
        return [*problems, f"{len(primaries)} primaries: {[item.pod for item in primaries]}"]
    primary = primaries[0]
    if (attached := primary.replication.get("connected_slaves")) != str(replicas):
        problems.append(f"{primary.pod}: connected_slaves:{attached}")
    for server in seen.replicas:
        problems += [f"{server.pod}: {text}" for text in _faults_of_replica(server, primary)]
    expected = {"rw": {primary.ip}, "ro": {server.ip for server in seen.replicas} or {primary.ip}}
    problems += [
        f"behind {which}: {sorted(seen.behind[which])} instead of {sorted(addresses)}"
        for which, addresses in expected.items()
        if seen.behind[which] != addresses
    ]
    sentinel_pods = {f"{instance}-sentinel-{ordinal}" for ordinal in range(sentinels)}
    problems += [f"no Sentinel {name}" for name in sorted(sentinel_pods - set(seen.sentinels))]
    problems += [f"the Sentinel {name} is not declared" for name in sorted(set(seen.sentinels) - sentinel_pods)]
    for sentinel in seen.sentinels.values():
        problems += [f"{sentinel.pod}: {text}" for text in _faults_of_sentinel(sentinel, seen, primary)]
    return problems


def assert_ready(kube: Kube, namespace: str, instance: str, replicas: int, sentinels: int = 0) -> Seen:
    """Assert that the instance is Ready without waiting, as it must be after `pulumi up`. Return its state."""
    observed = ask(kube, namespace, instance, monitored=sentinels > 0)
    problems = faults(observed, instance, replicas, sentinels)
    assert not problems, "\n".join([f"{instance} is not Ready:", *problems])
    return observed


def eventually_moved(kube: Kube, namespace: str, instance: str, was: str, *, timeout_s: float = 90) -> None:
    """Wait until a Pod other than `was` is the primary."""

    def moved() -> bool:
        try:
            observed = ask(kube, namespace, instance)
        except SilentError:
            return False
        return any(server.is_primary and server.pod != was for server in observed.servers.values())

    eventually("another one is the primary", moved, timeout_s=timeout_s)


def eventually_ready(
    kube: Kube, namespace: str, instance: str, replicas: int, sentinels: int = 0, *, timeout_s: float = 90
) -> Seen:
    """Wait until the instance is Ready and its role labels are correct, and return its observed state."""
    last: list[str] = []

    def ready() -> Seen | None:
        try:
            observed = ask(kube, namespace, instance, monitored=sentinels > 0)
        except SilentError as error:
            last[:] = [str(error)]
            return None
        last[:] = [*faults(observed, instance, replicas, sentinels), *faults_of_labels(observed)]
        return None if last else observed

    try:
        return eventually(f"{instance} is Ready by itself", ready, timeout_s=timeout_s, pause_s=1)
    except AssertionError as late:
        raise AssertionError("\n".join([str(late), *last])) from None


def faults_of_labels(seen: Seen) -> list[str]:
    """Return a description of each Pod whose role label differs from the role of its server."""
    return [
        f"{server.pod} is labelled {server.label!r}"
        for server in seen.servers.values()
        if server.label != ("primary" if server.is_primary else "replica")
    ]


def command_to_sentinel(kube: Kube, namespace: str, pod: str, text: str) -> str:
    """Send a command to a Sentinel and return the reply. Raises AssertionError on an error reply or no reply."""
    return command(kube, namespace, pod, text, direct.SENTINEL)


def _pods(kube: Kube, namespace: str, name: str, instance: str) -> list[Object]:
    selector = f"app.kubernetes.io/name={name},app.kubernetes.io/instance={instance}"
    return [pod for pod in kube.items("pods", namespace, selector) if "deletionTimestamp" not in pod["metadata"]]


def _endpoint_addresses(kube: Kube, namespace: str, service: str) -> frozenset[str]:
    slices = kube.items("endpointslices", namespace, f"kubernetes.io/service-name={service}")
    return frozenset(
        address for item in slices for endpoint in item.get("endpoints") or [] for address in endpoint["addresses"]
    )


def _server(pod: Object, at: Mapping[str, int]) -> Server:
    name, ip = pod["metadata"]["name"], pod["status"].get("podIP")
    replication, server_info = map(parse_info, _query(pod, direct.SERVER, at, _SERVER_QUERIES))
    if not ip or "role" not in replication:
        raise SilentError(f"{name}: {ip} {replication}")
    return Server(
        pod=name,
        uid=pod["metadata"]["uid"],
        ip=ip,
        label=pod["metadata"]["labels"].get(ROLE, ""),
        replication=replication,
        server=server_info,
    )


def _sentinel(pod: Object, at: Mapping[str, int], monitored: str) -> Sentinel:
    my_id, primary, replicas, others, quorum = _query(
        pod, direct.SENTINEL, at, [f"SENTINEL {query}".replace("NAME", monitored) for query in _SENTINEL_QUERIES]
    )
    return Sentinel(
        pod=pod["metadata"]["name"],
        my_id=my_id.strip(),
        primary=next(iter(_tables(primary)), {}),
        replicas=_tables(replicas),
        others=_tables(others),
        quorum=quorum.strip(),
    )


def _query(pod: Object, door: direct.Door, at: Mapping[str, int], questions: Sequence[str]) -> list[str]:
    try:
        with direct.talk(pod, door, at=at) as server:
            return [server.ask(*query.split()) for query in questions]
    except (direct.UnreachableError, direct.RefusedError) as error:
        raise SilentError(f"{pod['metadata']['name']}: {error}") from None


def _tables(text: str) -> tuple[Mapping[str, str], ...]:
    """Parse alternating key and value lines into maps. The key `name` starts a new map."""
    found: list[dict[str, str]] = []
    lines = text.split("\n")
    for key, value in zip(lines[::2], lines[1::2], strict=False):
        if key == "name":
            found.append({})
        if found:
            found[-1][key] = value
    return tuple(found)


def _faults_of_replica(server: Server, primary: Server) -> list[str]:
    problems: list[str] = []
    if not server.follows(primary):
        problems.append(f"replicates {server.replication.get('master_host')}, and not {primary.pod}")
    for key, expected in (("master_link_status", "up"), ("master_sync_in_progress", "0"), ("slave_read_only", "1")):
        if (value := server.replication.get(key)) != expected:
            problems.append(f"{key}:{value}")
    return problems


def _faults_of_sentinel(sentinel: Sentinel, seen: Seen, primary: Server) -> list[str]:
    problems: list[str] = []
    if _pod_of(sentinel.primary) != primary.pod:
        problems.append(f"takes {sentinel.primary.get('ip')} for the primary, and not {primary.pod}")
    problems += [
        f"calls {_pod_of(item)} {item.get('flags')}"
        for item in (sentinel.primary, *sentinel.replicas, *sentinel.others)
        if set(item.get("flags", "none").split(",")) & _BAD_FLAGS
    ]
    problems += _difference("replicas", sentinel.replicas, {server.pod for server in seen.replicas})
    problems += _difference("Sentinels", sentinel.others, set(seen.sentinels) - {sentinel.pod})
    if not sentinel.quorum.startswith("OK"):
        problems.append(f"CKQUORUM: {sentinel.quorum}")
    return problems


def _difference(what: str, told: Sequence[Mapping[str, str]], right: set[str]) -> list[str]:
    names = {_pod_of(item) for item in told}
    return [] if names == right and len(told) == len(right) else [f"knows the {what} {sorted(names)}"]


def _pod_of(table: Mapping[str, str]) -> str:
    return table.get("ip", "").split(".")[0]
