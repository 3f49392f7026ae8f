"""Wrong stack configs of `failover` and `replica`, and what a person is told about each, word for word."""

from typing import Any

from tests.unit.settings.bad import Bad, bad

NOT_OF_REPLICA = "is supported only by architecture: {}, not by architecture: replica"
NOT_OF_FAILOVER = "is supported only by architecture: {}, not by architecture: failover"
ODD = "must be odd, 3 to 9, because a failover needs a majority of the Sentinels"


def _replica(own: dict[str, Any], *lines: str) -> Bad:
    return bad({"architecture": "replica", **own}, *lines)


def _failover(own: dict[str, Any], *lines: str) -> Bad:
    return bad({"architecture": "failover", **own}, *lines)


def _sentinel(own: Any, *lines: str) -> Bad:
    return _failover({"sentinel": own}, *(f".sentinel{line}" for line in lines))


BAD_DATASETS: dict[str, Bad] = {
    # Keys of other architectures.
    "failover with shards": _failover({"shards": 3}, f".shards = 3: {NOT_OF_FAILOVER.format('cluster')}"),
    "failover with automatic failover": _failover(
        {"automaticFailover": True}, f".automaticFailover = true: {NOT_OF_FAILOVER.format('replica')}"
    ),
    "replica with Sentinels": _replica({"sentinel": {}}, f".sentinel = {{}}: {NOT_OF_REPLICA.format('failover')}"),
    "replica with a layout and a typo": _replica(
        {"slots": {}, "replicsa": 1},
        ".replicsa = 1: unknown key, did you mean replicas?",
        f".slots = {{}}: {NOT_OF_REPLICA.format('cluster')}",
    ),
    "cluster with a primary": bad(
        {"primary": 1},
        ".primary = 1: is supported only by architecture: failover and architecture: replica, not by architecture: "
        "cluster",
    ),
    "snake case in a dataset": _replica(
        {"automatic_failover": True}, ".automatic_failover = true: unknown key, did you mean automaticFailover?"
    ),
    "a setting in the wrong place": _replica(
        {"maxmemory": "100mb"}, '.maxmemory = "100mb": is a valkey.conf setting; move it under `config`'
    ),
    # Members.
    "failover with too many": _failover({"replicas": 6}, ".replicas = 6: must be 0 to 5"),
    "replica with too many": _replica({"replicas": 6}, ".replicas = 6: must be 0 to 5"),
    "primary that is none": _replica({"primary": 2}, ".primary = 2: no such member; the ordinal must be 0 to 1"),
    "primary by its Pod": _replica(
        {"primary": "sessions-s0-1"}, '.primary = "sessions-s0-1": must be a Pod ordinal, starting at 0'
    ),
    "handover to nobody": _failover(
        {"handover": {"to": 3, "token": "a"}}, ".handover.to = 3: no such member; the ordinal must be 0 to 2"
    ),
    "handover to somebody": _failover(
        {"handover": {"to": "best", "token": "a"}},
        '.handover.to = "best": must be a Pod ordinal, starting at 0, or any',
    ),
    "handover by a word": _replica(
        {"handover": "any"},
        '.handover = "any": must be {to: any, token: …}, with a Pod ordinal or any, and a new token for each '
        "switchover",
    ),
    "handover without a token": _failover({"handover": {"to": "any"}}, ".handover.token: is required"),
    "handover of a single member": _replica(
        {"replicas": 0, "handover": {"token": "a"}},
        '.handover = "a": a switchover requires at least one replica',
    ),
    "handover beside a primary": _replica(
        {"primary": 0, "handover": {"token": "a"}},
        '.handover = "a": handover and primary are mutually exclusive, because primary would undo the switchover; '
        "remove one",
    ),
    "more replicas to write than there are": _replica(
        {"minReplicasToWrite": 2},
        ".minReplicasToWrite = 2: would reject every write, because each primary has 1 replica",
    ),
    "no lag": _replica({"minReplicasMaxLagSeconds": 0}, ".minReplicasMaxLagSeconds = 0: must be 1 to 3600 seconds"),
    # Automatic failover.
    "automatic failover as text": _replica(
        {"automaticFailover": "yes"}, '.automaticFailover = "yes": must be true, false, or {leaseDurationSeconds: N}'
    ),
    "a short Lease": _replica(
        {"automaticFailover": {"leaseDurationSeconds": 4}},
        ".automaticFailover.leaseDurationSeconds = 4: must be 5 to 60 seconds",
    ),
    "a typo in the Lease": _replica(
        {"automaticFailover": {"leaseDuration": 9}},
        ".automaticFailover.leaseDuration = 9: unknown key, did you mean leaseDurationSeconds?",
    ),
    # Sentinels.
    "an even number of Sentinels": _sentinel({"replicas": 4}, f".replicas = 4: {ODD}"),
    "a single Sentinel": _sentinel({"replicas": 1}, f".replicas = 1: {ODD}"),
    "quorum of more than there are": _sentinel(
        {"quorum": 5}, ".quorum = 5: must not exceed the number of Sentinels, 3"
    ),
    "quorum of a minority": _sentinel(
        {"replicas": 5, "quorum": 2},
        ".quorum = 2: a majority of 5 is 3; set allowSmallQuorum: true to allow a smaller quorum",
    ),
    "down at once": _sentinel(
        {"downAfterMilliseconds": 100}, ".downAfterMilliseconds = 100: must be 500 to 600000 milliseconds"
    ),
    "a typo of the Sentinels'": _sentinel(
        {"failoverTimeoutMs": 3000}, ".failoverTimeoutMs = 3000: unknown key, did you mean failoverTimeout?"
    ),
    "Sentinels of others and of its own": _sentinel(
        {"reference": {"name": "shared"}, "replicas": 5, "resources": {}},
        ".replicas = 5: configures the Sentinel Pods, which belong to shared; set it there",
        ".resources = {…}: configures the Sentinel Pods, which belong to shared; set it there",
    ),
    "reference without a name": _sentinel({"reference": {}}, ".reference.name: is required"),
    "reference by a name alone": _sentinel(
        {"reference": "orders"}, '.reference = "orders": must be a map; write {name: orders}'
    ),
    "reference to an address": _sentinel(
        {"reference": {"name": "10.0.0.1"}},
        '.reference.name = "10.0.0.1": an instance name must be a DNS label: lowercase letters, digits and '
        "hyphens, starting with a letter and not ending with a hyphen",
    ),
    "Sentinels without memory": _sentinel(
        {"resources": {"limits": {"memory": "8Mi"}}}, '.resources.limits.memory = "8Mi": a Sentinel needs at least 16Mi'
    ),
    # Settings of the server.
    "cluster's setting in a dataset": _replica(
        {"config": {"cluster-node-timeout": 3000}},
        '.config.cluster-node-timeout = "3000": is reserved: it applies only to `architecture: cluster`',
    ),
    "replicas to write under config": _failover(
        {"config": {"min-replicas-to-write": 1}},
        '.config.min-replicas-to-write = "1": is reserved: use the instance key `minReplicasToWrite`',
    ),
    "priority under config": _failover(
        {"config": {"replica-priority": 10}},
        '.config.replica-priority = "10": is reserved: the replica with the newest data is always promoted',
    ),
    "Secret of the Sentinels' name": _failover(
        {"auth": {"passwordSecret": {"name": "sessions-sentinel"}}},
        ".auth.passwordSecret.name = (hidden): sessions-sentinel is reserved for a generated Secret; give your Secret "
        "another name",
    ),
    "dataset paused without persistence": _replica(
        {"paused": True},
        ".paused = true: requires persistence, because stopping the Pods would lose their data; remove paused, or "
        "create a new instance with persistence",
    ),
}
