"""Invalid configs of the `failover` and `replica` architectures, and their exact error lines."""

from typing import Any

from tests.unit.settings.bad import Bad, bad

NOT_FOR_REPLICA = "is supported only by architecture: {}, not by architecture: replica"
NOT_FOR_FAILOVER = "is supported only by architecture: {}, not by architecture: failover"
ODD = "must be odd, 3 to 9, because a failover needs a majority of the Sentinels"


def _replica(config: dict[str, Any], *lines: str) -> Bad:
    return bad({"architecture": "replica", **config}, *lines)


def _failover(config: dict[str, Any], *lines: str) -> Bad:
    return bad({"architecture": "failover", **config}, *lines)


def _sentinel(config: Any, *lines: str) -> Bad:
    return _failover({"sentinel": config}, *(f".sentinel{line}" for line in lines))


BAD_REPLICATION: dict[str, Bad] = {
    # Keys of other architectures.
    "failover with shards": _failover({"shards": 3}, f".shards = 3: {NOT_FOR_FAILOVER.format('cluster')}"),
    "replica with Sentinels": _replica({"sentinel": {}}, f".sentinel = {{}}: {NOT_FOR_REPLICA.format('failover')}"),
    "replica with a layout and a typo": _replica(
        {"slots": {}, "replicsa": 1},
        ".replicsa = 1: unknown key, did you mean replicas?",
        f".slots = {{}}: {NOT_FOR_REPLICA.format('cluster')}",
    ),
    "cluster with a primary": bad(
        {"primary": 1},
        ".primary = 1: is supported only by architecture: failover and architecture: replica, not by architecture: "
        "cluster",
    ),
    "server setting outside config": _replica(
        {"maxmemory": "100mb"}, '.maxmemory = "100mb": is a valkey.conf setting; move it under `config`'
    ),
    # Members.
    "failover with too many replicas": _failover({"replicas": 6}, ".replicas = 6: must be 0 to 5"),
    "replica with too many replicas": _replica({"replicas": 6}, ".replicas = 6: must be 0 to 5"),
    "primary out of range": _replica({"primary": 2}, ".primary = 2: no such member; the ordinal must be 0 to 1"),
    "primary as a Pod name": _replica(
        {"primary": "sessions-s0-1"}, '.primary = "sessions-s0-1": must be a Pod ordinal, starting at 0'
    ),
    "switchover target out of range": _failover(
        {"switchover": {"to": 3, "token": "a"}}, ".switchover.to = 3: no such member; the ordinal must be 0 to 2"
    ),
    "invalid switchover target": _failover(
        {"switchover": {"to": "best", "token": "a"}},
        '.switchover.to = "best": must be a Pod ordinal, starting at 0, or any',
    ),
    "switchover as a string": _replica(
        {"switchover": "any"},
        '.switchover = "any": must be {to: any, token: …}, with a Pod ordinal or any, and a new token for each '
        "switchover",
    ),
    "synonym of switchover": _failover(
        {"handover": {"token": "a"}}, ".handover = {…}: unknown key, did you mean switchover?"
    ),
    "switchover without a token": _failover({"switchover": {"to": "any"}}, ".switchover.token: is required"),
    "switchover without replicas": _replica(
        {"replicas": 0, "switchover": {"token": "a"}},
        '.switchover = "a": a switchover requires at least one replica',
    ),
    "switchover with a pinned primary": _replica(
        {"primary": 0, "switchover": {"token": "a"}},
        '.switchover = "a": switchover and primary are mutually exclusive, because primary would undo the switchover; '
        "remove one",
    ),
    "minReplicasToWrite above replicas": _replica(
        {"minReplicasToWrite": 2},
        ".minReplicasToWrite = 2: would reject every write, because each primary has 1 replica",
    ),
    "zero maximum lag": _replica(
        {"minReplicasMaxLagSeconds": 0}, ".minReplicasMaxLagSeconds = 0: must be 1 to 3600 seconds"
    ),
    # Automatic failover.
    "automatic failover as a string": _replica(
        {"automaticFailover": "yes"}, '.automaticFailover = "yes": must be true, false, or {leaseDurationSeconds: N}'
    ),
    "a short Lease": _replica(
        {"automaticFailover": {"leaseDurationSeconds": 4}},
        ".automaticFailover.leaseDurationSeconds = 4: must be 5 to 60 seconds",
    ),
    # Sentinels.
    "an even number of Sentinels": _sentinel({"replicas": 4}, f".replicas = 4: {ODD}"),
    "a single Sentinel": _sentinel({"replicas": 1}, f".replicas = 1: {ODD}"),
    "quorum above Sentinel count": _sentinel({"quorum": 5}, ".quorum = 5: must not exceed the number of Sentinels, 3"),
    "quorum of a minority": _sentinel(
        {"replicas": 5, "quorum": 2},
        ".quorum = 2: a majority of 5 is 3; set allowSmallQuorum: true to allow a smaller quorum",
    ),
    "downAfterMilliseconds too short": _sentinel(
        {"downAfterMilliseconds": 100}, ".downAfterMilliseconds = 100: must be 500 to 600000 milliseconds"
    ),
    "Pod settings with a Sentinel reference": _sentinel(
        {"reference": {"name": "shared"}, "replicas": 5, "resources": {}},
        ".replicas = 5: configures the Sentinel Pods, which belong to shared; set it there",
        ".resources = {…}: configures the Sentinel Pods, which belong to shared; set it there",
    ),
    "reference without a name": _sentinel({"reference": {}}, ".reference.name: is required"),
    "reference as a string": _sentinel(
        {"reference": "orders"}, '.reference = "orders": must be a map; write {name: orders}'
    ),
    "reference to an address": _sentinel(
        {"reference": {"name": "10.0.0.1"}},
        '.reference.name = "10.0.0.1": an instance name must be a DNS label: lowercase letters, digits and '
        "hyphens, starting with a letter and not ending with a hyphen",
    ),
    "Sentinel memory limit too low": _sentinel(
        {"resources": {"limits": {"memory": "8Mi"}}}, '.resources.limits.memory = "8Mi": a Sentinel needs at least 16Mi'
    ),
    # Server settings.
    "cluster setting in a replication group": _replica(
        {"config": {"cluster-node-timeout": 3000}},
        '.config.cluster-node-timeout = "3000": is reserved: it applies only to `architecture: cluster`',
    ),
    "min-replicas-to-write under config": _failover(
        {"config": {"min-replicas-to-write": 1}},
        '.config.min-replicas-to-write = "1": is reserved: use the instance key `minReplicasToWrite`',
    ),
    "priority under config": _failover(
        {"config": {"replica-priority": 10}},
        '.config.replica-priority = "10": is reserved: the replica with the newest data is always promoted',
    ),
    "Secret with the reserved Sentinel name": _failover(
        {"auth": {"passwordSecret": {"name": "sessions-sentinel"}}},
        ".auth.passwordSecret.name = (hidden): sessions-sentinel is reserved for a generated Secret; give your Secret "
        "another name",
    ),
    "replication group paused without persistence": _replica(
        {"paused": True},
        ".paused = true: requires persistence, because stopping the Pods would lose their data; add it in an "
        "earlier update",
    ),
}
