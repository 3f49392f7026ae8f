"""The agent's environment variables, ports and log."""

from __future__ import annotations

import json
import logging
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TextIO

from valkeyctl.dataplane.model import BUS_PORT, CLIENT_PORT, Address, Member, member_of_host
from valkeyctl.kube.labels import CLUSTER, FAILOVER, REPLICA, bus_port

# ----------------------------------------------------------------------------------------------------------------------
# The agent's own port; the server's are in `dataplane.model`.

AGENT_PORT = 9379
"""Probes of the kubelet and the talk between agents, over HTTP."""


# ----------------------------------------------------------------------------------------------------------------------
# Who this agent is, and where its files and ports are, as the Pod template says in environment variables.

SOCKET = "server.sock"
"""In `run`. `probe.sh` and the server's file name it, too."""


@dataclass(frozen=True)
class Environment:
    """One agent's place.

    `pod`, `namespace`, `instance` are names in Kubernetes, `address` is the Pod's IP, and `host` the DNS name that its
    server announces. The ports are the same on all members. `config` is the folder of the mounted ConfigMap, `secret`
    the mounted password file, `data` the server's folder, and `run` the folder on a memory volume that agent and server
    share. `declared` is there from the start where the instance was declared before this Pod was made; what it says is
    read from the API server. `tls` is the folder of the certificates where the servers speak TLS; None: they don't.

    `architecture` is that of the instance. For a dataset `automatic_failover_s` is the duration of the Lease by which
    the agents fail over (None: they don't), and `sentinels` those that decide instead, which know it as
    `sentinel_name`, and whose password is in the file `sentinel_secret`.
    """

    pod: str
    namespace: str
    instance: str
    address: str
    host: str
    member: Member
    json_log: bool = False
    client_port: int = CLIENT_PORT
    bus_port: int = BUS_PORT
    agent_port: int = AGENT_PORT
    config: Path = Path("/etc/valkey")
    secret: Path = Path("/etc/valkey-secret/password")
    data: Path = Path("/data")
    declared: Path = Path("/etc/valkey-declared/declared.json")
    run: Path = Path("/run/valkey")
    tls: Path | None = None
    architecture: str = CLUSTER
    automatic_failover_s: float | None = None
    sentinels: tuple[Address, ...] = ()
    sentinel_name: str = ""
    sentinel_secret: Path = Path("/etc/valkey-sentinel/password")

    @property
    def own_server(self) -> tuple[str, int]:
        """Where the own server is: its address and port. With TLS it is the path of its socket in this Pod, so that the
        two understand each other whatever has become of their certificates.
        """
        return (self.address, self.client_port) if self.tls is None else (str(self.run / SOCKET), 0)

    @cached_property
    def domain(self) -> str:
        """What follows the first label of the members' host names; only names in it are of this instance."""
        return self.host.partition(".")[2]

    def host_of(self, member: Member) -> str:
        """The name that a member's server announces."""
        return f"{self.instance}-{member}.{self.domain}"

    def member_named(self, host: str) -> Member | None:
        """The member whose server announces `host`; None when that is no name of this instance."""
        return member_of_host(self.instance, host) if host.partition(".")[2] == self.domain else None


def read_environment(variables: Mapping[str, str]) -> Environment:
    """The environment as the variables say. Raises ValueError, naming the variable that is missing or wrong."""

    def needed(name: str) -> str:
        value = variables.get(name, "")
        if not value:
            raise ValueError(f"the environment variable {name} is missing")
        return value

    def port(name: str, default: int) -> int:
        text = variables.get(name, str(default))
        if not text.isdigit() or not 0 < int(text) < 1 << 16:
            raise ValueError(f"{name} is not a port: {text!r}")
        return int(text)

    pod, instance = needed("POD_NAME"), needed("INSTANCE")
    member = member_of_host(instance, pod)
    if member is None:
        raise ValueError(f"POD_NAME {pod!r} is not a Pod of the instance {instance!r}")
    log = variables.get("AGENT_LOG", "text")
    if log not in ("text", "json"):
        raise ValueError(f"AGENT_LOG is text or json, not {log!r}")
    architecture = variables.get("VALKEY_ARCHITECTURE", CLUSTER)
    if architecture not in (CLUSTER, REPLICA, FAILOVER):
        raise ValueError(f"VALKEY_ARCHITECTURE is {CLUSTER}, {REPLICA} or {FAILOVER}, not {architecture!r}")
    return Environment(
        pod=pod,
        namespace=needed("POD_NAMESPACE"),
        instance=instance,
        address=needed("POD_IP"),
        host=needed("POD_HOST"),
        member=member,
        json_log=log == "json",
        client_port=port("VALKEY_PORT", CLIENT_PORT),
        bus_port=port("VALKEY_BUS_PORT", bus_port(instance, needed("POD_NAMESPACE"))),
        agent_port=port("AGENT_PORT", AGENT_PORT),
        config=Path(variables.get("VALKEY_CONFIG_DIR", "/etc/valkey")),
        secret=Path(variables.get("VALKEY_SECRET", "/etc/valkey-secret/password")),
        data=Path(variables.get("VALKEY_DATA", "/data")),
        declared=Path(variables.get("VALKEY_DECLARED", "/etc/valkey-declared/declared.json")),
        run=Path(variables.get("VALKEY_RUN", "/run/valkey")),
        tls=Path(variables["VALKEY_TLS"]) if variables.get("VALKEY_TLS") else None,
        architecture=architecture,
        automatic_failover_s=_seconds("VALKEY_AUTOMATIC_FAILOVER", variables),
        sentinels=_addresses("VALKEY_SENTINELS", variables),
        sentinel_name=needed("VALKEY_SENTINEL_NAME") if architecture == FAILOVER else "",
        sentinel_secret=Path(variables.get("VALKEY_SENTINEL_SECRET", "/etc/valkey-sentinel/password")),
    )


def _seconds(name: str, variables: Mapping[str, str]) -> float | None:
    text = variables.get(name, "no")
    if text in ("", "no"):
        return None
    if not text.isdigit() or int(text) < 1:
        raise ValueError(f"{name} is a number of seconds, or no: {text!r}")
    return float(text)


def _addresses(name: str, variables: Mapping[str, str]) -> tuple[Address, ...]:
    found: list[Address] = []
    for text in filter(None, variables.get(name, "").split(",")):
        host, colon, port = text.rpartition(":")
        if not colon or not host or not port.isdigit():
            raise ValueError(f"{name} is a list of host:port, and this is none: {text!r}")
        found.append(Address(host, int(port)))
    return tuple(found)


# ----------------------------------------------------------------------------------------------------------------------
# The agent's log, on the standard library's `logging`: one line per event, as text or as JSON.

REPEAT_INTERVAL_S = 60.0
"""Seconds for which a repeated message is suppressed. A failing operation is retried up to twice a second."""


class Log:
    """A logger whose records carry a source, such as `gate`, and structured fields. Thread-safe."""

    def __init__(self, *, as_json: bool = False, to: TextIO | None = None) -> None:
        """Write to the stream `to`, by default standard output."""
        handler = logging.StreamHandler(to or sys.stdout)
        handler.setFormatter(_JsonFormatter() if as_json else _TextFormatter())
        handler.addFilter(_RepeatFilter())
        # Not from getLogger: simulations run several agents in one process, each with its own stream.
        self._logger = logging.Logger("valkeyctl.agent")
        self._logger.addHandler(handler)

    def info(self, source: str, text: str, **fields: object) -> None:
        """Log a normal event."""
        self._logger.info(text, extra={"source": source, "fields": fields})

    def warning(self, source: str, text: str, **fields: object) -> None:
        """Log a fault, or an action taken because of one."""
        self._logger.warning(text, extra={"source": source, "fields": fields})

    def error(self, source: str, text: str, **fields: object) -> None:
        """Log a failure that keeps the agent from doing its work."""
        self._logger.error(text, extra={"source": source, "fields": fields})


class _RepeatFilter(logging.Filter):
    """A filter that drops a record if it equals the previous one of its source, for up to REPEAT_INTERVAL_S."""

    def __init__(self) -> None:
        super().__init__()
        self._previous: dict[str, tuple[str, float]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        source, fields = _extras(record)
        content, now = f"{record.levelname} {record.getMessage()} {fields}", time.monotonic()
        previous, logged_at = self._previous.get(source, ("", 0.0))
        if content == previous and now - logged_at < REPEAT_INTERVAL_S:
            return False
        self._previous[source] = (content, now)
        return True


class _UtcFormatter(logging.Formatter):
    """A formatter with RFC 3339 timestamps in UTC."""

    converter = time.gmtime
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"


class _TextFormatter(_UtcFormatter):
    """The format `TIME [LEVEL] source: text [name=value ...]`. The level INFO is omitted."""

    def format(self, record: logging.LogRecord) -> str:
        source, fields = _extras(record)
        level = "" if record.levelno == logging.INFO else f"{record.levelname} "
        line = f"{self.formatTime(record)} {level}{source}: {record.getMessage()}"
        if fields:
            line += " [" + " ".join(f"{name}={value!s}" for name, value in fields.items()) + "]"
        # Escape control characters, so that text from a server or a peer cannot forge a log line.
        return "".join(char if char.isprintable() else repr(char)[1:-1] for char in line)


class _JsonFormatter(_UtcFormatter):
    """One JSON object per record. A field cannot override `time`, `level`, `source` or `text`."""

    def format(self, record: logging.LogRecord) -> str:
        source, fields = _extras(record)
        standard = {
            "time": self.formatTime(record),
            "level": record.levelname.lower(),
            "source": source,
            "text": record.getMessage(),
        }
        return json.dumps({**fields, **standard}, default=str, ensure_ascii=False)


def _extras(record: logging.LogRecord) -> tuple[str, dict[str, object]]:
    """Return the source and the fields that `Log` attached to a record."""
    return vars(record)["source"], vars(record)["fields"]
