"""`valkeyctl connect`: a `valkey-cli` prompt or a local port for a member, through kubectl."""

import shutil
from collections.abc import Mapping, Sequence

from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import is_loading, key_count, parse_info
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.view import join_truncated
from valkeyctl.kube.labels import SERVER_CONTAINER
from valkeyctl.kube.pods.workloads import name_of

#: The script in every server container that starts an authenticated `valkey-cli`.
CLI_SCRIPT = "/etc/valkey/cli.sh"

#: The reply to `INFO` of each running server of a shard, by Pod.
type Replies = Mapping[str, ServerInfo | ValkeyctlError]


def select_pod(found: FoundInstance, transport: str, *, shard: int, pod: str | None) -> str:
    """Return `pod` if it is a member, or else the Pod of the current primary of `shard`. Raises ValkeyctlError."""
    if found.desired.paused:
        raise ValkeyctlError(
            "a paused instance has no servers", where=found.instance, remedy="Remove `paused`, and run `pulumi up`."
        )
    if pod is None:
        return primary_among(found, shard, _query_shard(found, transport, shard))
    members = sorted(map(name_of, found.discovery.pods()))
    if pod not in members:
        remedy = f"Select one of {join_truncated(members)}." if members else f"Run `{found.command('status')}`."
        raise ValkeyctlError(f"Pod {pod} is not a member", where=found.instance, remedy=remedy)
    return pod


def primary_among(found: FoundInstance, shard: int, replies: Replies) -> str:
    """Return the Pod of the shard's only primary. Pure. Raises ValkeyctlError unless there is exactly one.

    In an instance that replicates a source, the member with the most keys takes the place of the primary.
    """
    if not replies and shard >= found.desired.shards:
        remedy = f"Pass `--shard` from 0 to {found.desired.shards - 1}."
        raise ValkeyctlError(f"there is no shard {shard}", where=found.instance, remedy=remedy)
    servers = {pod: one for pod, one in replies.items() if isinstance(one, ServerInfo) and not is_loading(one.fields)}
    primaries = [pod for pod, server in servers.items() if server.is_primary]
    if not primaries and found.desired.source is not None:
        primaries = sorted(servers, key=lambda pod: -key_count(servers[pod].fields))[:1]
    if len(primaries) != 1:
        raise ValkeyctlError(
            f"shard {shard} has {len(primaries) or 'no'} reachable {'primaries' if primaries else 'primary'}",
            where=found.instance,
            cause=next((str(one) for one in replies.values() if isinstance(one, ValkeyctlError)), ""),
            remedy=f"Run `{found.command('status')}` for details, or select a member with `--pod`.",
        )
    return primaries[0]


def _query_shard(found: FoundInstance, transport: str, shard: int) -> Replies:
    """Query only the servers of one shard, so that neither the size nor a fault of the others delays the prompt."""
    endpoints = {member: endpoint for member, endpoint in sorted(found.discovery().items()) if member.shard == shard}
    with ConnectionPool(found.dialer(transport), timeout_s=STATUS_TIMEOUT_S) as pool:
        return {endpoints[member].pod: reply for member, reply in pool.each(endpoints, _info).items()}


def _info(client: Client) -> ServerInfo:
    (reply,) = raise_errors(client.execute([("INFO", "persistence", "replication", "keyspace")]))
    return ServerInfo(parse_info(reply))


def kubectl(namespace: str, kubeconfig: str | None, context: str | None) -> list[str]:
    """Return the start of a kubectl command line for the namespace. Raises ValkeyctlError if kubectl is missing."""
    program = shutil.which("kubectl")
    if program is None:
        raise ValkeyctlError("kubectl is not on PATH", remedy="Install it: https://kubernetes.io/docs/tasks/tools/.")
    options = {"kubeconfig": kubeconfig, "context": context, "namespace": namespace}
    return [program, *(f"--{name}={value}" for name, value in options.items() if value)]


def prompt_arguments(pod: str, command: Sequence[str], *, terminal: bool) -> list[str]:
    """Return the kubectl arguments that run `command` on the Pod's server, or open a prompt if it is empty.

    The password stays in the container: it is neither read by this process nor part of a command line.
    """
    streams = ["--stdin", *(["--tty"] if terminal else [])]
    return ["exec", *streams, pod, f"--container={SERVER_CONTAINER}", "--", "sh", CLI_SCRIPT, *command]


def port_forward_arguments(pod: str, local_port: int, server_port: int) -> list[str]:
    """Return the kubectl arguments that forward `local_port` on the loopback interface to the Pod's server."""
    return ["port-forward", f"pod/{pod}", f"{local_port}:{server_port}"]
