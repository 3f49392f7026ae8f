"""Invalid instance configs and the exact error lines that each one produces."""

from dataclasses import dataclass
from typing import Any

from valkey_components.args.defaults import keys_of

QUANTITY = "must be a Kubernetes quantity, such as 100m, 0.5, 128Mi or 1Gi"
NAME = (
    "must be a DNS subdomain name: at most 253 lowercase letters, digits, hyphens and dots, starting and ending with "
    "a letter or digit"
)
KEY = "must be a valid Secret key: at most 253 letters, digits, hyphens, dots and underscores"
MEMORY = "must be a Valkey memory value, such as 100mb, 1gb or 1048576"
BUFFER = 'must be "<class> <hard limit> <soft limit> <soft seconds>", such as "replica 256mb 64mb 60"'
SAVE = 'must be pairs of seconds and changes, such as "900 1 300 10", or "" to disable RDB snapshots'
POLICIES = (
    "volatile-lru, volatile-lfu, volatile-random, volatile-ttl, allkeys-lru, allkeys-lfu, allkeys-random, noeviction"
)
FEW = "a cluster with fewer than 3 shards cannot fail over; set allowFewShards: true to allow it for development"
VERSIONS = "9.2 (9.2.2), 9.1 (9.1.5), 9.0 (9.0.9), 8.1 (8.1.13), 8.0 (8.0.14)"
THIRDS = {"0": "0-5460", "1": "5461-10922", "2": "10923-16383"}
VOLUME = {"size": "1Gi"}
ANY_KEY = f"unknown key; valid keys: {', '.join(sorted(keys_of('cluster')))}"
DEFAULTS = "must be a map, such as {persistence: {size: 1Gi}}"
ARCHITECTURES = (
    "must be one of cluster, failover, replica; use failover for Sentinels, or replica with `replicas: 0` for a "
    "single server"
)
ANNOTATION = "must be an annotation key, such as example.com/owner, with at most 63 characters after the slash"
LABEL = "must be a label key, such as disk or example.com/disk, with at most 63 characters after the slash"
VALUE = (
    "must be a label value: at most 63 letters, digits, hyphens, dots and underscores, starting and ending with a "
    "letter or digit"
)
NOT_FOR_REPLICA = "is supported only by architecture: {}, not by architecture: replica"
ODD = "must be odd, 3 to 9, because a failover needs a majority of the Sentinels"


@dataclass(frozen=True)
class Bad:
    """An invalid configuration of the instance `sessions`, and its error `lines` without the instance's path prefix."""

    instance: Any
    lines: tuple[str, ...]


def _bad(instance: Any, *lines: str) -> Bad:
    return Bad(instance, lines)


def _replica(config: dict[str, Any], *lines: str) -> Bad:
    return _bad({"architecture": "replica", **config}, *lines)


def _failover(config: dict[str, Any], *lines: str) -> Bad:
    return _bad({"architecture": "failover", **config}, *lines)


def _sentinel(config: Any, *lines: str) -> Bad:
    return _failover({"sentinel": config}, *(f".sentinel{line}" for line in lines))


def _bad_scheduling(scheduling: object, *lines: str) -> Bad:
    return _bad({"scheduling": scheduling}, *(f".scheduling{line}" for line in lines))


BAD: dict[str, Bad] = {
    # The workload type.
    "Deployments with persistence": _bad(
        {"workloadType": "Deployment", "persistence": VOLUME},
        '.workloadType = "Deployment": persistence requires workloadType: StatefulSet; remove one of the two keys',
    ),
    "Deployments for a replication group": _bad(
        {"architecture": "replica", "workloadType": "Deployment"},
        '.workloadType = "Deployment": Deployment requires architecture: cluster; omit the key to use a StatefulSet',
    ),
    # Keys and types.
    "unknown key": _bad({"shard": 3}, ".shard = 3: unknown key, did you mean shards?"),
    "unknown nested key": _bad(
        {"persistence": {"size": "1Gi", "class": "fast"}},
        '.persistence.class = "fast": unknown key; valid keys: reclaimPolicy, size, storageClassName',
    ),
    "key from Helm": _bad({"commonLabels": {"a": "b"}}, ".commonLabels = {…}: unknown key, did you mean labels?"),
    "invalid labels of Pods": _bad(
        {"podLabels": {"my team": "a", "team": "-"}},
        f'.podLabels.team = "-": {VALUE}',
        f'.podLabels["my team"] = "my team": {LABEL}',
    ),
    "invalid label of Jobs": _bad(
        {"backup": {"schedule": "never", "destination": {"pvc": {"size": "1Gi"}}, "podLabels": {"team": "-"}}},
        f'.backup.podLabels.team = "-": {VALUE}',
    ),
    "invalid annotation keys": _bad(
        {"annotations": {"my owner": "a", "Example.com/Owner": "a b"}, "podAnnotations": {"a/b/c": "a"}},
        f'.annotations["my owner"] = "my owner": {ANNOTATION}',
        f'.podAnnotations["a/b/c"] = "a/b/c": {ANNOTATION}',
    ),
    "key with a space": _bad({"my key": 1}, f'["my key"] = 1: {ANY_KEY}'),
    "instance as a string": _bad("three shards", f' = "three shards": {DEFAULTS}'),
    "string for a number": _bad({"shards": "3"}, '.shards = "3": must be an integer'),
    "string for a boolean": _bad({"allowFewShards": "yes"}, '.allowFewShards = "yes": must be true or false'),
    "several at once, sorted": _bad(
        {"shards": 0, "replicas": -1, "persistence": {}, "image": "valkey"},
        '.image = "valkey": must have a tag or digest to pin the version, such as valkey:9.1.5',
        ".persistence.size: is required",
        ".replicas = -1: a shard has 0 to 5 replicas",
        ".shards = 0: a cluster has 3 to 128 shards",
    ),
    "invalid backup that a bootstrap needs": _bad(
        {"backup": {"schedule": "never"}, "bootstrap": {"backup": {}}}, ".backup.destination: is required"
    ),
    # Pause.
    "paused without persistence": _bad(
        {"paused": True},
        ".paused = true: requires persistence, because stopping the Pods would lose their data; add it in an "
        "earlier update",
    ),
    # Unsupported keys and their alternatives.
    "service instead of networking.access": _bad(
        {"service": {"type": "LoadBalancer"}},
        ".service = {…}: has moved to networking.access",
    ),
    "registry without a host": _bad(
        {"imageRegistry": "mirror"},
        '.imageRegistry = "mirror": must be a host with an optional port and path, such as '
        "registry.example.com/docker-hub",
    ),
    "boolean instead of a map": _bad({"exporter": False}, ".exporter = false: must be a map; write {enabled: false}"),
    # Nodes and registries.
    "nodeSelector as a list": _bad_scheduling(
        {"nodeSelector": ["ssd"]}, '.nodeSelector = […]: must be a map, such as {"disk": "ssd"}'
    ),
    "invalid nodeSelector labels": _bad_scheduling(
        {"nodeSelector": {"my disk": "ssd", "disk": "-", "fast": True}},
        f'.nodeSelector.disk = "-": {VALUE}',
        '.nodeSelector.fast = true: must be a string; write "true" in quotes',
        f'.nodeSelector["my disk"] = "my disk": {LABEL}',
    ),
    "invalid toleration fields": _bad_scheduling(
        {"tolerations": [{"key": "a", "effect": "NoShedule"}, {"key": "a b"}, {"key": "a", "operator": "Is"}]},
        '.tolerations[0].effect = "NoShedule": must be NoSchedule or PreferNoSchedule or NoExecute, did you mean '
        "NoSchedule?",
        f'.tolerations[1].key = "a b": {LABEL}',
        '.tolerations[2].operator = "Is": must be Equal or Exists',
    ),
    "contradictory tolerations": _bad_scheduling(
        {"tolerations": [{"key": "a", "operator": "Exists", "value": "b"}, {"value": "b"}]},
        '.tolerations[0].value = "b": must be empty with operator: Exists, which matches any value; remove one of them',
        ".tolerations[1] = {…}: has no key; set key, or operator: Exists to tolerate every taint",
    ),
    "tolerationSeconds without NoExecute": _bad_scheduling(
        {"tolerations": [{"key": "a", "effect": "NoSchedule", "tolerationSeconds": 9}]},
        ".tolerations[0].tolerationSeconds = 9: requires effect: NoExecute; set that effect or remove "
        "tolerationSeconds",
    ),
    "constraint without labelSelector": _bad_scheduling(
        {"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "rack"}]},
        ".topologySpreadConstraints[0] = {…}: has no labelSelector, so Kubernetes would count no Pods and enforce "
        "nothing; add one, such as {matchLabels: {app.kubernetes.io/name: valkey, app.kubernetes.io/instance: "
        "<instance>}}",
    ),
    "no pinned zones": _bad_scheduling(
        {"zone": {"pinning": {"zones": []}}}, ".zone.pinning.zones = []: must list at least one zone, and no empty name"
    ),
    "duplicate pinned zone": _bad_scheduling(
        {"zone": {"pinning": {"zones": ["a", "a"]}}}, '.zone.pinning.zones[1] = "a": is listed twice'
    ),
    "scheduling key at the top level": _bad(
        {"affinity": {}}, ".affinity = {}: must be nested, as in `scheduling: {affinity: …}`"
    ),
    "memory at the top level": _bad(
        {"memory": "1Gi"}, '.memory = "1Gi": must be nested, as in `resources: {limits: {memory: …}}`'
    ),
    "persistence turned off as in a Helm chart": _bad(
        {"persistence": {"enabled": False}},
        ".persistence = {…}: has no key enabled; write {size: 1Gi} for volumes, or false for none",
    ),
    "unquoted annotation of a Service": _bad(
        {"networking": {"access": {"annotations": {"internal": True}}}},
        '.networking.access.annotations.internal = true: must be a string; write "true" in quotes',
    ),
    "scheduling key directly under sentinel": _bad(
        {"architecture": "failover", "sentinel": {"nodeSelector": {}}},
        ".sentinel.nodeSelector = {}: must be nested, as in `scheduling: {nodeSelector: …}`",
    ),
    "duplicate image pull Secret": _bad(
        {"imagePullSecrets": [{"name": "registry"}] * 2}, ".imagePullSecrets[1].name = (hidden): is listed twice"
    ),
    "server timeout outside config": _bad(
        {"timeout": 600},
        ".timeout = 600: is a valkey.conf setting; move it under `config`, or use the instance key timeoutSeconds",
    ),
    "reserved setting outside config": _bad(
        {"port": 7000}, ".port = 7000: is reserved: clients, peers and probes depend on the listening addresses"
    ),
    # Topology.
    "unknown architecture": _bad(
        {"architecture": "clusters"},
        '.architecture = "clusters": must be one of cluster, failover, replica, did you mean cluster?',
    ),
    "architecture sentinel": _bad({"architecture": "sentinel"}, f'.architecture = "sentinel": {ARCHITECTURES}'),
    "too many shards": _bad({"shards": 129}, ".shards = 129: a cluster has 3 to 128 shards"),
    "two shards": _bad({"shards": 2, "allowFewShards": False}, f".shards = 2: {FEW}"),
    "too many replicas": _bad({"replicas": 6}, ".replicas = 6: a shard has 0 to 5 replicas"),
    "timeout too short": _bad({"timeoutSeconds": 1}, ".timeoutSeconds = 1: must be 10 to 86400 seconds"),
    # Layout.
    "primaries as a list": _bad({"primaries": [1]}, '.primaries = […]: must be a map, such as {"0": 1}'),
    "primaries of a named shard": _bad(
        {"primaries": {"s0": 1}}, '.primaries.s0 = "s0": the key must be a shard number, starting at 0'
    ),
    "primaries as Pod names": _bad(
        {"primaries": {"0": "sessions-s0-1"}},
        '.primaries.0 = "sessions-s0-1": must be a Pod ordinal, starting at 0',
    ),
    "primary of an unknown shard": _bad(
        {"primaries": {"3": 0}}, ".primaries.3 = 0: no such shard; the 3 shards are numbered 0 to 2"
    ),
    "primary ordinal above replicas": _bad(
        {"replicas": 1, "primaries": {"0": 2}}, ".primaries.0 = 2: no such member; the ordinal must be 0 to 1"
    ),
    "blank restart token": _bad(
        {"restart": " "},
        '.restart = " ": must be a non-empty string of at most 253 characters, such as a date or a ticket ID',
    ),
    "slots as a string": _bad(
        {"slots": "0-16383"},
        '.slots = "0-16383": must be a map, such as {"0": "0-5460", "1": "5461-10922", "2": "10923-16383"}',
    ),
    "slots of a named shard": _bad(
        {"slots": {**THIRDS, "s0": "1"}}, '.slots.s0 = "s0": the key must be a shard number, starting at 0'
    ),
    "slots as a list": _bad(
        {"slots": {**THIRDS, "0": ["0-5460"]}}, '.slots.0 = […]: must be a string of slot ranges, such as "0-5460,7000"'
    ),
    "malformed slots": _bad(
        {"slots": {**THIRDS, "1": "a-b"}},
        """.slots.1 = "a-b": 'a-b' is not a slot or a range of slots. Use the format "0-5460,7000".""",
    ),
    "slot out of range": _bad(
        {"slots": {**THIRDS, "2": "10923-16384"}},
        """.slots.2 = "10923-16384": '10923-16384' exceeds the last slot, 16383""",
    ),
    "a gap": _bad(
        {"slots": {**THIRDS, "1": "5461-10000"}},
        ".slots = {…}: must assign every slot from 0 to 16383 exactly once: slots 10001-10922 are not assigned to any "
        "shard",
    ),
    "a shard without slots": _bad(
        {"slots": {"0": "0-5460", "2": "5461-16383"}}, ".slots = {…}: has no entry for shard 1"
    ),
    "slots of an unknown shard": _bad(
        {"slots": {**THIRDS, "3": "5"}}, '.slots.3 = "5": no such shard; the 3 shards are numbered 0 to 2'
    ),
    # Image and version.
    "version as a number": _bad({"version": 9.1}, '.version = 9.1: must be a string; write "9.1" in quotes'),
    "unknown version": _bad(
        {"version": "7.2"},
        f'.version = "7.2": unknown version; supported versions: {VERSIONS} (use `image` for others from 8.0 on)',
    ),
    "patch of an unknown minor version": _bad(
        {"version": "8.2.1"},
        f'.version = "8.2.1": unknown version; supported versions: {VERSIONS} (use `image: valkey/valkey:8.2.1`)',
    ),
    "version and image": _bad(
        {"version": "9.1", "image": "valkey/valkey:9.1.2"},
        '.version = "9.1": image and version are mutually exclusive; remove one',
    ),
    "image without tag": _bad(
        {"image": "mirror.example:5000/valkey"},
        '.image = "mirror.example:5000/valkey": must have a tag or digest to pin the version, such as '
        "mirror.example:5000/valkey:9.1.5",
    ),
    "image too old": _bad(
        {"image": "valkey/valkey:7.2.5"},
        f""".image = "valkey/valkey:7.2.5": Valkey before 8.0 is not supported; supported versions: {VERSIONS}""",
    ),
    # Server settings.
    "config as a string": _bad(
        {"config": "hz 10"}, '.config = "hz 10": must be a map, such as {"maxmemory-policy": "allkeys-lru"}'
    ),
    "reserved setting": _bad(
        {"config": {"cluster-enabled": "no"}},
        '.config.cluster-enabled = "no": is reserved: cluster mode is determined by `architecture`',
    ),
    "setting reserved by pattern": _bad(
        {"config": {"cluster-announce-ip": "10.0.0.1"}},
        '.config.cluster-announce-ip = "10.0.0.1": is reserved: each Pod announces its own host name and address; see '
        "`networking.access`",
    ),
    "TLS by settings": _bad(
        {"config": {"tls-port": 6380, "tls-protocols": "TLSv1.3"}},
        '.config.tls-port = "6380": is reserved: use `networking.tls`',
        '.config.tls-protocols = "TLSv1.3": has no effect without TLS; set networking.tls',
    ),
    "TLS as a switch": _bad(
        {"networking": {"tls": True}},
        ".networking.tls = true: must be a map, such as {certificate: {generate: true}}, or null for no TLS",
    ),
    "TLS as in valkey-operator": _bad(
        {"networking": {"tls": {"certificates": {"server": {"secretName": "tls"}}}}},
        ".networking.tls.certificate: is required; write certificate: {generate: true}, or name a secretName or an "
        "issuerRef in it",
        ".networking.tls.certificates = {…}: unknown key; write certificate.secretName instead of "
        "certificates.server.secretName",
    ),
    "ServiceAccount": _bad(
        {"serviceAccountName": "shop"},
        '.serviceAccountName = "shop": is not supported, because every Pod with that ServiceAccount could read the '
        "instance's passwords; see docs/how-to/customize-pods.md#serviceaccounts",
    ),
    "password": _bad(
        {"config": {"requirepass": "hunter2"}},
        ".config.requirepass = (hidden): is reserved: passwords do not belong in the stack config; use "
        "`auth.passwordSecret`",
    ),
    "password under its old name": _bad(
        {"config": {"masterauth": "hunter2"}},
        ".config.primaryauth = (hidden): is reserved: passwords do not belong in the stack config; use "
        "`auth.passwordSecret`",
    ),
    "directive": _bad(
        {"config": {"rename-command": "FLUSHALL x"}},
        '.config.rename-command = "FLUSHALL x": is reserved: probes and `pulumi up` use the standard command names; '
        "deny the command in `users` instead",
    ),
    "disabled commands": _bad(
        {"config": {"rename-command": ['FLUSHALL ""', 'KEYS ""']}},
        '.config.rename-command = "FLUSHALL \\"\\" KEYS \\"\\"": is reserved; for the same effect, replace it with '
        "`users: [{name: default, commands: {deny: [flushall, keys]}}]`",
    ),
    "value that the server would clamp": _bad({"config": {"hz": 1000}}, '.config.hz = "1000": must be 1 to 500'),
    "typo in a setting": _bad(
        {"config": {"maxmemory_policy": "allkeys-lru"}},
        '.config.maxmemory_policy = "allkeys-lru": Valkey 9.1 has no such setting, did you mean maxmemory-policy?',
    ),
    "setting of a newer server": _bad(
        {"version": "8.1", "config": {"hash-seed": "x"}},
        '.config.hash-seed = "x": Valkey 8.1 has no such setting',
    ),
    "atomic migration before Valkey 9": _bad(
        {"version": "8.1", "migration": {"method": "atomic"}},
        '.migration.method = "atomic": atomic slot migration requires Valkey 9.0 or later; omit the key or use auto',
    ),
    "unknown enum value": _bad(
        {"config": {"maxmemory-policy": "allkeys-lur"}},
        f'.config.maxmemory-policy = "allkeys-lur": must be one of {POLICIES}, did you mean allkeys-lru?',
    ),
    "number out of range": _bad({"config": {"io-threads": 500}}, '.config.io-threads = "500": must be 1 to 256'),
    "number below its range": _bad({"config": {"maxclients": 0}}, '.config.maxclients = "0": must be at least 1'),
    "string for an integer setting": _bad({"config": {"hz": "fast"}}, '.config.hz = "fast": must be an integer'),
    "string for a boolean setting": _bad(
        {"config": {"activerehashing": "maybe"}}, '.config.activerehashing = "maybe": must be true or false'
    ),
    "memory with a unit of Kubernetes": _bad(
        {"config": {"repl-backlog-size": "16Mi"}},
        f'.config.repl-backlog-size = "16Mi": {MEMORY} (Valkey has no Mi or Gi; mb and gb are powers of 1024)',
    ),
    "line break": _bad(
        {"config": {"maxmemory-policy": "noeviction\nport 1"}},
        '.config.maxmemory-policy = "noeviction\\nport 1": must not contain a line break or another control character',
    ),
    "map for a value": _bad(
        {"config": {"save": {"900": 1}}},
        ".config.save = {…}: must be a string, an integer, a boolean or a list of strings",
    ),
    "save without pairs": _bad({"persistence": VOLUME, "config": {"save": "900"}}, f'.config.save = "900": {SAVE}'),
    "buffer limit of an unknown class": _bad(
        {"config": {"client-output-buffer-limit": "replicas 256mb 64mb 60"}},
        '.config.client-output-buffer-limit = "replicas 256mb 64mb 60": unknown client class replicas; must be one of '
        "normal, replica, pubsub, did you mean replica?",
    ),
    "buffer limit too short": _bad(
        {"config": {"client-output-buffer-limit": "replica 256mb"}},
        f'.config.client-output-buffer-limit = "replica 256mb": {BUFFER}',
    ),
    "unknown keyspace event class": _bad(
        {"config": {"notify-keyspace-events": "KEA!"}},
        '.config.notify-keyspace-events = "KEA!": must contain only the characters Ag$lshzxeKEtmdnp',
    ),
    "percentile above 100": _bad(
        {"config": {"latency-tracking-info-percentiles": "50 101"}},
        '.config.latency-tracking-info-percentiles = "50 101": must be percentiles from 0 to 100, such as "50 99 99.9"',
    ),
    "node timeout too short": _bad(
        {"config": {"cluster-node-timeout": 100}},
        '.config.cluster-node-timeout = "100": must be 1000 to 120000 milliseconds',
    ),
    "min-replicas-to-write above replicas": _bad(
        {"replicas": 1, "config": {"min-replicas-to-write": 2}},
        '.config.min-replicas-to-write = "2": would reject every write, because each primary has 1 replica',
    ),
    # Memory and resources.
    "maxmemory above the limit": _bad(
        {"resources": {"limits": {"memory": "128Mi"}}, "config": {"maxmemory": "1gb"}},
        '.config.maxmemory = "1gb": must be below the memory limit; the limit is 128Mi; omit maxmemory to use the '
        "default, 64mb",
    ),
    "maxmemory without its unit": _bad(
        {"config": {"maxmemory": 200}}, '.config.maxmemory = "200": 200 bytes; did you mean 200mb?'
    ),
    "maxmemory-clients above 100%": _bad(
        {"config": {"maxmemory-clients": "150%"}}, f'.config.maxmemory-clients = "150%": {MEMORY}'
    ),
    "save after zero seconds": _bad(
        {"persistence": VOLUME, "config": {"save": "00 1"}}, f'.config.save = "00 1": {SAVE}'
    ),
    "non-ASCII digit": _bad(
        {"config": {"client-output-buffer-limit": "replica 1mb 1mb ²"}},
        f'.config.client-output-buffer-limit = "replica 1mb 1mb ²": {BUFFER}',
    ),
    "memory limit too large": _bad(
        {"resources": {"limits": {"memory": "256E"}}},
        '.resources.limits.memory = "256E": is too large',
    ),
    "request above the limit": _bad(
        {"resources": {"requests": {"memory": "256Mi", "cpu": 2}, "limits": {"memory": "128Mi", "cpu": "1500m"}}},
        '.resources.requests.cpu = "2": must not exceed the limit of 1500m',
        '.resources.requests.memory = "256Mi": must not exceed the limit of 128Mi',
    ),
    "server memory limit too low": _bad(
        {"resources": {"limits": {"memory": "1Mi"}}}, '.resources.limits.memory = "1Mi": a server needs at least 32Mi'
    ),
    "thousandths of a byte": _bad(
        {"resources": {"requests": {"memory": "128m"}}},
        '.resources.requests.memory = "128m": less than one byte; m means milli, did you mean 128Mi?',
    ),
    "no CPU": _bad({"resources": {"requests": {"cpu": 0}}}, ".resources.requests.cpu = 0: must be greater than 0"),
    "CPU as a boolean": _bad(
        {"resources": {"requests": {"cpu": True}}},
        ".resources.requests.cpu = true: must be a CPU quantity, such as 100m or 0.5",
    ),
    # Persistence.
    "malformed size": _bad(
        {"persistence": {"size": "1 Gi"}}, f'.persistence.size = "1 Gi": {QUANTITY}; did you mean 1Gi?'
    ),
    "size without a unit": _bad(
        {"persistence": {"size": "20"}}, '.persistence.size = "20": 20 bytes; did you mean 20Gi?'
    ),
    "size of a wrong unit": _bad(
        {"persistence": {"size": "20k"}}, '.persistence.size = "20k": 20000 bytes; the minimum is 1Mi'
    ),
    "memory without a unit": _bad(
        {"resources": {"requests": {"memory": "4"}}}, '.resources.requests.memory = "4": 4 bytes; did you mean 4Gi?'
    ),
    "memory limit without a unit": _bad(
        {"resources": {"limits": {"memory": 512}}},
        ".resources.limits.memory = 512: 512 bytes; did you mean 512Mi?",
    ),
    "persistence as a string": _bad(
        {"persistence": "10Gi"}, '.persistence = "10Gi": must be a map; write {size: 10Gi}'
    ),
    "persistence as a boolean": _bad(
        {"persistence": True}, ".persistence = true: must be a map or false; write {size: 1Gi} for volumes"
    ),
    "memory in place of resources": _bad(
        {"resources": "1Gi"}, '.resources = "1Gi": must be a map with the keys requests, limits'
    ),
    "size as a list": _bad(
        {"persistence": {"size": ["1Gi"]}}, ".persistence.size = […]: must be a quantity of bytes, such as 128Mi or 1Gi"
    ),
    "invalid StorageClass name": _bad(
        {"persistence": {"size": "1Gi", "storageClassName": "Fast_SSD"}},
        f'.persistence.storageClassName = "Fast_SSD": {NAME}',
    ),
    "AOF without a volume": _bad(
        {"config": {"appendonly": True}},
        '.config.appendonly = "yes": requires a volume for the AOF; set persistence',
    ),
    "RDB without a volume": _bad(
        {"config": {"save": "900 1"}},
        '.config.save = "900 1": requires a volume for the RDB file; set persistence',
    ),
    # Authentication: no value is shown, it may be a password.
    "password in the stack config": _bad(
        {"auth": {"password": "hunter2"}}, ".auth.password = (hidden): unknown key, did you mean passwordSecret?"
    ),
    "password in place of a Secret": _bad(
        {"auth": {"passwordSecret": "hunter2"}}, ".auth.passwordSecret = (hidden): must be a map; write {name: …}"
    ),
    "auth as a string": _bad(
        {"auth": "hunter2"}, ".auth = (hidden): must be a map with the keys passwordSecret, rotate"
    ),
    "invalid Secret name": _bad(
        {"auth": {"passwordSecret": {"name": "Hunter 2"}}}, f".auth.passwordSecret.name = (hidden): {NAME}"
    ),
    "invalid Secret key": _bad(
        {"auth": {"passwordSecret": {"name": "mine", "key": "pass word"}}},
        f".auth.passwordSecret.key = (hidden): {KEY}",
    ),
    "Secret with the reserved auth name": _bad(
        {"auth": {"passwordSecret": {"name": "sessions-auth"}}},
        ".auth.passwordSecret.name = (hidden): sessions-auth is reserved for a generated Secret; give your Secret "
        "another name",
    ),
    "users with the same connection Secret": _bad(
        {"users": [{"name": name, "connectionSecret": {}} for name in ("app-rw", "App_RW")]},
        ".users[1].name = (hidden): another user has the Secret sessions-connection-app-rw; rename one",
    ),
    # The agent.
    "agent's image without tag": _bad(
        {"agent": {"image": "python"}},
        '.agent.image = "python": must have a tag or digest to pin the version, such as python:3.15.2-slim',
    ),
    "agent's image with an older Python": _bad(
        {"agent": {"image": "python:3.13-slim"}},
        '.agent.image = "python:3.13-slim": must have Python 3.15 or later; '
        'write `agent: {image: "python:3.15.2-slim"}`, with its digest or your mirror if you use one',
    ),
    "agent memory limit too low": _bad(
        {"agent": {"resources": {"limits": {"memory": "32Mi"}}}},
        '.agent.resources.limits.memory = "32Mi": an agent needs at least 64Mi',
    ),
    # Keys of other architectures.
    "replica with Sentinels": _replica({"sentinel": {}}, f".sentinel = {{}}: {NOT_FOR_REPLICA.format('failover')}"),
    "replica with a layout and a typo": _replica(
        {"slots": {}, "replicsa": 1},
        ".replicsa = 1: unknown key, did you mean replicas?",
        f".slots = {{}}: {NOT_FOR_REPLICA.format('cluster')}",
    ),
    "cluster with a primary": _bad(
        {"primary": 1},
        ".primary = 1: is supported only by architecture: failover and architecture: replica, not by architecture: "
        "cluster",
    ),
    "server setting outside config": _replica(
        {"maxmemory": "100mb"}, '.maxmemory = "100mb": is a valkey.conf setting; move it under `config`'
    ),
    # Members.
    "replica with too many replicas": _replica({"replicas": 6}, ".replicas = 6: must be 0 to 5"),
    "primary out of range": _replica({"primary": 3}, ".primary = 3: no such member; the ordinal must be 0 to 2"),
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
        {"replicas": 1, "minReplicasToWrite": 2},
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
    "reference to an address": _sentinel(
        {"reference": {"name": "10.0.0.1"}},
        '.reference.name = "10.0.0.1": an instance name must be a DNS label: lowercase letters, digits and '
        "hyphens, starting with a letter and not ending with a hyphen",
    ),
    "Sentinel memory limit too low": _sentinel(
        {"resources": {"limits": {"memory": "8Mi"}}}, '.resources.limits.memory = "8Mi": a Sentinel needs at least 16Mi'
    ),
    # Server settings of a replication group.
    "cluster setting in a replication group": _replica(
        {"config": {"cluster-node-timeout": 3000}},
        '.config.cluster-node-timeout = "3000": is reserved: it applies only to `architecture: cluster`',
    ),
    "min-replicas-to-write under config": _failover(
        {"config": {"min-replicas-to-write": 1}},
        '.config.min-replicas-to-write = "1": is reserved: use the instance key `minReplicasToWrite`',
    ),
    "Secret with the reserved Sentinel name": _failover(
        {"auth": {"passwordSecret": {"name": "sessions-sentinel"}}},
        ".auth.passwordSecret.name = (hidden): sessions-sentinel is reserved for a generated Secret; give your Secret "
        "another name",
    ),
}
