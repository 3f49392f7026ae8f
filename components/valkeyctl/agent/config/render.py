"""Rendering of the files that the local server starts with: valkey.conf and the ACL file.

A password is written, hashed or hex-escaped, only to files with mode 0640 on a memory volume. It is never passed as an
argument or an environment variable (ADR 20).
"""

import json
import re
import threading
from collections.abc import Mapping

from valkeyctl.agent.config import acl, trust
from valkeyctl.agent.config.hash_seed import seed_settings
from valkeyctl.agent.config.overrides import initial_override_lines
from valkeyctl.agent.env import SOCKET, Environment
from valkeyctl.agent.files import AppliedConfig, read_shared, read_text, replace_file
from valkeyctl.agent.peers.desired_state import may_have_data
from valkeyctl.agent.server.datadir import loads_aof
from valkeyctl.dataplane.model import Address, ExternalAddress, client_announcement
from valkeyctl.dataplane.replication.model import NO_PRIMARY
from valkeyctl.dataplane.settings import (
    STALE_READS_DIRECTIVE,
    ZONE_DIRECTIVE,
    ZONE_MIN_VERSION,
    changed_settings,
    directive,
    read_directives,
)
from valkeyctl.kube.labels import CLUSTER, FAILOVER, ZONES_KEY

SERVER_FILE = "valkey.conf"
REPLICAOF_FILE = "follow"
"""The file with the `replicaof` line for the next start in a replication group. It is empty for a primary."""
ANNOUNCE_FILE = "announce"
"""The file with the directives that announce the server's external address at its next start, if it has one."""
_AOF_COMMENT = "# Load the newer of the AOF and the RDB file. The agent sets the configured value after the start."
_LABEL_VALUE = re.compile(r"[\w.-]{1,63}", re.ASCII)
_lock = threading.Lock()


class RenderError(Exception):
    """An error raised when a configuration file cannot be written. The message gives the cause."""


def write(environment: Environment, *, starting: bool = False) -> None:
    """Write valkey.conf and the ACL file from the `AppliedConfig`, which is first initialized in a new Pod.

    `starting` is whether a server is about to start with them. Idempotent and thread-safe. Raises RenderError.
    """
    applied = AppliedConfig(environment.run, environment.spec_memory_limit)
    with _lock:
        try:
            overridden = initial_override_lines(environment)
            applied.initialize(environment.config, environment.secret, environment.system_secret, overridden)
            if starting:
                applied.set_lacks_data(lacks_data=may_have_data(environment))
            text = applied.base + applied.live + _memory_lines(applied)
            text += _pod_lines(environment, applied.replication_auth)
            if applied.lacks_data:
                # `StaleReadSwitch` sets the configured value once the server has the data.
                text += f"{STALE_READS_DIRECTIVE} no\n"
            settings = read_directives(f"{applied.base}\n{applied.live}")
            text += "".join(f"{directive(*setting)}\n" for setting in seed_settings(environment, settings).items())
            load_aof = loads_aof(environment.data, settings)
            if load_aof != (settings.get("appendonly") == "yes"):
                text += f"{_AOF_COMMENT}\nappendonly {'yes' if load_aof else 'no'}\n"
            if starting and load_aof:
                acl.begin_replay(environment)
            acl.write_acl_file(environment)
            trust.write_trusted_cas(environment)  # `ConfigSync` reports an unusable source.
            replace_file(environment.run / SERVER_FILE, text.encode())
        except FileNotFoundError as error:
            raise RenderError(f"a file is missing: {error.filename}") from error
        except (OSError, ValueError) as error:
            raise RenderError(str(error)) from error


def set_start_role(environment: Environment, upstream: Address | None, *, writable: bool = False) -> None:
    """Record the role with which the server of a replication group starts next.

    The server starts as the primary if `writable`, and otherwise as a replica of `upstream`, or of `NO_PRIMARY`
    if that is None. Idempotent. Raises OSError.
    """
    primary = upstream or NO_PRIMARY
    line = "" if writable else f'replicaof "{primary.host}" {primary.port}'
    replace_file(environment.run / REPLICAOF_FILE, line.encode())


def set_external_address(environment: Environment, external: ExternalAddress | None) -> None:
    """Record the external address that the server announces at its next start. Idempotent. Raises OSError."""
    directives: Mapping[str, object] = {}
    if external is not None and environment.architecture != CLUSTER:
        directives = {"replica-announce-ip": external.host, "replica-announce-port": external.port}
    elif external is not None and (environment.server_version >= (9, 0) or not external.node_port):
        announcement = client_announcement(environment.endpoint, external)
        # Omit the defaults, because servers before 9.0 reject the port directives.
        directives = {name: value for name, value in announcement.items() if value not in ("", "0")}
    text = "\n".join(f'{name} "{value}"' for name, value in directives.items())
    replace_file(environment.run / ANNOUNCE_FILE, text.encode())


def read_mounted_zones(environment: Environment) -> dict[str, str]:
    """Return the mounted `InstanceStatus.zones` (ADR 17), which may be a minute old; {} if missing or invalid."""
    try:
        zones = dict(json.loads(environment.desired_state_file.with_name(ZONES_KEY).read_text()))
    except OSError, ValueError, TypeError, RecursionError:
        return {}
    # Every agent can write the status, and must not be able to add directives to the valkey.conf of another member.
    return {node: zone for node, zone in zones.items() if isinstance(zone, str) and _LABEL_VALUE.fullmatch(zone)}


def zone_settings(environment: Environment) -> dict[str, str]:
    """Return the directive with the local server's zone, or {} if the zone is unknown or the server is too old."""
    if environment.server_version < ZONE_MIN_VERSION:
        return {}
    zone = environment.endpoint.with_zone(read_mounted_zones(environment)).zone
    return {ZONE_DIRECTIVE: zone} if zone else {}


def _memory_lines(applied: AppliedConfig) -> str:
    """Return the overrides for a container whose memory limit is lower than the one in the Pod template."""
    settings = read_directives(applied.live)
    overrides = changed_settings(applied.fit(settings, capped=False), settings)
    return "".join(f"{directive(name, value)}\n" for name, value in overrides.items())


def _topology_lines(environment: Environment) -> tuple[str, ...]:
    """Return the topology-specific directives: the announced address, and the replication source outside a cluster."""
    if environment.architecture == CLUSTER:
        return (
            f"cluster-port {environment.bus_port}",
            f'cluster-announce-ip "{environment.address}"',
            f'cluster-announce-hostname "{environment.host}"',
            f'cluster-announce-human-nodename "{environment.pod}"',
        )
    try:
        replicaof = read_shared(environment.run / REPLICAOF_FILE).decode()
    except FileNotFoundError:
        # The startup gate has not chosen a role in this Pod yet, so the server must not accept writes.
        replicaof = f'replicaof "{NO_PRIMARY.host}" {NO_PRIMARY.port}'
    # Otherwise, Sentinels could promote an empty or stale replica if the primary fails before the first sync.
    priority = ("replica-priority 0",) if replicaof and environment.architecture == FAILOVER else ()
    # Announce the host name, which survives a change of the Pod's IP address.
    announced = (f'replica-announce-ip "{environment.host}"', f"replica-announce-port {environment.client_port}")
    return (*announced, replicaof, *priority)


def _pod_lines(environment: Environment, replication_auth: Mapping[str, bytes]) -> str:
    # Escape every byte as \xHH, so that no character of the password is interpreted.
    escaped = "".join(f"\\x{byte:02x}" for byte in replication_auth["primaryauth"])
    lines = (
        "",
        "# Settings specific to this Pod.",
        f'aclfile "{environment.run / acl.ACL_FILE}"',
        # Also without TLS, because the socket shows how far a failed start got (see `FailedStarts`).
        f'unixsocket "{environment.run / SOCKET}"',
        f'primaryuser "{replication_auth["primaryuser"].decode()}"',
        f'primaryauth "{escaped}"',
        *_topology_lines(environment),
        *(directive(name, value) for name, value in trust.client_auth_settings(environment).items()),
        # These override the directives that announce the Pod's DNS name.
        *read_text(environment.run / ANNOUNCE_FILE).splitlines(),
        *(directive(name, value) for name, value in zone_settings(environment).items()),
        "",
    )
    return "\n".join(lines)
