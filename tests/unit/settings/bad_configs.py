"""Invalid instance configs and the exact error lines that each one produces."""

from tests.unit.settings.bad import Bad
from tests.unit.settings.bad import bad as _bad
from tests.unit.settings.bad_replication_configs import BAD_REPLICATION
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
VERSIONS = "9.1 (9.1.5), 9.0 (9.0.9), 8.1 (8.1.13), 8.0 (8.0.14)"
THIRDS = {"0": "0-5460", "1": "5461-10922", "2": "10923-16383"}
VOLUME = {"size": "1Gi"}
ANY_KEY = f"unknown key; valid keys: {', '.join(sorted(keys_of('cluster')))}"
DEFAULTS = "must be a map; use `{}` for an instance with all defaults"
ARCHITECTURES = (
    "must be one of cluster, failover, replica; use failover for Sentinels, or replica with `replicas: 0` for a "
    "single server"
)
LABEL = "must be a label key, such as disk or example.com/disk, with at most 63 characters after the slash"
VALUE = (
    "must be a label value: at most 63 letters, digits, hyphens, dots and underscores, starting and ending with a "
    "letter or digit"
)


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
    "snake case": _bad(
        {"allow_few_shards": True}, ".allow_few_shards = true: unknown key, did you mean allowFewShards?"
    ),
    "unknown nested key": _bad(
        {"persistence": {"size": "1Gi", "class": "fast"}},
        '.persistence.class = "fast": unknown key; valid keys: reclaimPolicy, size, storageClassName',
    ),
    "key from Kubernetes": _bad(
        {"persistence": {"size": "1Gi", "storageClass": "fast"}},
        '.persistence.storageClass = "fast": unknown key, did you mean storageClassName?',
    ),
    "key from Helm": _bad({"commonLabels": {"a": "b"}}, ".commonLabels = {…}: unknown key, did you mean labels?"),
    "key with a space": _bad({"my key": 1}, f'["my key"] = 1: {ANY_KEY}'),
    "instance as a string": _bad("three shards", f' = "three shards": {DEFAULTS}'),
    "null instance": _bad(None, f" = null: {DEFAULTS}"),
    "string for a number": _bad({"shards": "3"}, '.shards = "3": must be an integer'),
    "fraction for a number": _bad({"shards": 3.5}, ".shards = 3.5: must be an integer"),
    "boolean for a number": _bad({"replicas": True}, ".replicas = true: must be an integer"),
    "string for a boolean": _bad({"allowFewShards": "yes"}, '.allowFewShards = "yes": must be true or false'),
    "several at once, sorted": _bad(
        {"shards": 0, "replicas": -1, "persistence": {}, "image": "valkey"},
        '.image = "valkey": must have a tag or digest to pin the version, such as valkey:9.1.5',
        ".persistence.size: is required",
        ".replicas = -1: a shard has 0 to 5 replicas",
        ".shards = 0: a cluster has 3 to 128 shards",
    ),
    # Pause.
    "paused without persistence": _bad(
        {"paused": True},
        ".paused = true: requires persistence, because stopping the Pods would lose their data; add it in an "
        "earlier update",
    ),
    "paused as a string": _bad({"paused": "yes", "persistence": VOLUME}, '.paused = "yes": must be true or false'),
    # Unsupported keys and their alternatives.
    "system user": _bad(
        {"users": [{"name": "_app"}]},
        ".users[0].name = (hidden): must not start with _, which is reserved for system users",
    ),
    "service instead of networking.access": _bad(
        {"service": {"type": "LoadBalancer"}},
        ".service = {…}: has moved to networking.access",
    ),
    "registry without a host": _bad(
        {"imageRegistry": "mirror"},
        '.imageRegistry = "mirror": must be a host with an optional port and path, such as '
        "registry.example.com/docker-hub",
    ),
    "sidecars instead of containers": _bad({"sidecars": []}, ".sidecars = []: has moved to containers"),
    "mode instead of a map": _bad(
        {"podDisruptionBudget": "Shard"}, '.podDisruptionBudget = "Shard": must be a map; write {mode: Shard}'
    ),
    "boolean instead of a map": _bad({"exporter": False}, ".exporter = false: must be a map; write {enabled: false}"),
    # Nodes and registries.
    "nodeSelector as a list": _bad_scheduling(
        {"nodeSelector": ["ssd"]}, ".nodeSelector = […]: must be a map from label to value, such as {disk: ssd}"
    ),
    "invalid nodeSelector labels": _bad_scheduling(
        {"nodeSelector": {"my disk": "ssd", "disk": "-", "fast": True}},
        f'.nodeSelector.disk = "-": {VALUE}',
        '.nodeSelector.fast = true: must be a string; write "true" in quotes',
        f'.nodeSelector["my disk"] = "ssd": {LABEL}',
    ),
    "tolerations as a map": _bad_scheduling(
        {"tolerations": {"key": "dedicated"}},
        ".tolerations = {…}: must be a list, such as [{key: dedicated, value: valkey}]",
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
    "priority as a number": _bad_scheduling({"priorityClassName": 1000}, ".priorityClassName = 1000: must be a string"),
    "constraint without labelSelector": _bad_scheduling(
        {"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "rack"}]},
        ".topologySpreadConstraints[0] = {…}: has no labelSelector, so Kubernetes would count no Pods and enforce "
        "nothing; add one, such as {matchLabels: {app.kubernetes.io/name: valkey, app.kubernetes.io/instance: "
        "<instance>}}",
    ),
    "affinity as a list": _bad_scheduling(
        {"affinity": ["a"]}, ".affinity = […]: must be a map, as in a Kubernetes manifest"
    ),
    "unknown spread mode": _bad_scheduling(
        {"node": {"spread": {"shard": {"mode": "required"}}}},
        '.node.spread.shard.mode = "required": must be Disabled or Preferred or Required, did you mean Required?',
    ),
    "no pinned zones": _bad_scheduling(
        {"zone": {"pinning": {"zones": []}}}, ".zone.pinning.zones = []: must list at least one zone, and no empty name"
    ),
    "duplicate pinned zone": _bad_scheduling(
        {"zone": {"pinning": {"zones": ["a", "a"]}}}, '.zone.pinning.zones[1] = "a": is listed twice'
    ),
    "scheduling keys at the top level": _bad(
        {"affinity": {}, "nodeSelector": {}, "priorityClassName": "high", "spreadPrimaries": True, "tolerations": []},
        ".affinity = {}: has moved to scheduling.affinity",
        ".nodeSelector = {}: has moved to scheduling.nodeSelector",
        '.priorityClassName = "high": has moved to scheduling.priorityClassName',
        ".spreadPrimaries = true: has moved to scheduling.zone.spread.primaries and scheduling.node.spread.primaries",
        ".tolerations = []: has moved to scheduling.tolerations",
    ),
    "scheduling key directly under sentinel": _bad(
        {"architecture": "failover", "sentinel": {"nodeSelector": {}}},
        ".sentinel.nodeSelector = {}: has moved to sentinel.scheduling.nodeSelector",
    ),
    "imagePullSecrets as plain names": _bad(
        {"imagePullSecrets": ["registry"]},
        ".imagePullSecrets[0] = (hidden): must be a map with a `name`, as in a Kubernetes Pod",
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
    "architecture as a number": _bad({"architecture": 1}, f".architecture = 1: {ARCHITECTURES}"),
    "architecture sentinel": _bad({"architecture": "sentinel"}, f'.architecture = "sentinel": {ARCHITECTURES}'),
    "no shards": _bad({"shards": 0}, ".shards = 0: a cluster has 3 to 128 shards"),
    "too many shards": _bad({"shards": 129}, ".shards = 129: a cluster has 3 to 128 shards"),
    "two shards": _bad({"shards": 2, "allowFewShards": False}, f".shards = 2: {FEW}"),
    "too many replicas": _bad({"replicas": 6}, ".replicas = 6: a shard has 0 to 5 replicas"),
    "timeout too short": _bad({"timeoutSeconds": 1}, ".timeoutSeconds = 1: must be 10 to 86400 seconds"),
    # Layout.
    "primaries as a list": _bad(
        {"primaries": [1]},
        '.primaries = […]: must be a map from shard to the ordinal of its primary, such as {"0": 1}',
    ),
    "primaries of a named shard": _bad(
        {"primaries": {"s0": 1}}, ".primaries.s0 = 1: the key must be a shard number, starting at 0"
    ),
    "primaries as Pod names": _bad(
        {"primaries": {"0": "sessions-s0-1"}},
        '.primaries.0 = "sessions-s0-1": must be a Pod ordinal, starting at 0',
    ),
    "primary of an unknown shard": _bad(
        {"primaries": {"3": 0}}, ".primaries.3 = 0: no such shard; the 3 shards are numbered 0 to 2"
    ),
    "primary ordinal above replicas": _bad(
        {"primaries": {"0": 2}}, ".primaries.0 = 2: no such member; the ordinal must be 0 to 1"
    ),
    "zero parallel shards": _bad(
        {"rollout": {"maxParallelShards": 0}}, ".rollout.maxParallelShards = 0: must be 1 to 128"
    ),
    "blank restart token": _bad(
        {"restart": " "},
        '.restart = " ": must be a non-empty string of at most 253 characters, such as a date or a ticket ID',
    ),
    "restart as a boolean": _bad(
        {"restart": True},
        ".restart = true: must be a non-empty string of at most 253 characters, such as a date or a ticket ID",
    ),
    "slots as a string": _bad(
        {"slots": "0-16383"},
        '.slots = "0-16383": must be a map from shard to slots, such as '
        '{"0": "0-5460", "1": "5461-10922", "2": "10923-16383"}',
    ),
    "slots of a named shard": _bad(
        {"slots": {**THIRDS, "s0": "1"}}, '.slots.s0 = "1": the key must be a shard number, starting at 0'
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
    "malformed image": _bad(
        {"image": "Valkey 9.1"}, '.image = "Valkey 9.1": must be an image reference, such as valkey/valkey:9.1.5'
    ),
    "image too old": _bad(
        {"image": "valkey/valkey:7.2.5"},
        f""".image = "valkey/valkey:7.2.5": Valkey before 8.0 is not supported; supported versions: {VERSIONS}""",
    ),
    # Server settings.
    "config as a string": _bad({"config": "hz 10"}, '.config = "hz 10": must be a map of valkey.conf settings'),
    "reserved setting": _bad(
        {"config": {"cluster-enabled": "no"}},
        '.config.cluster-enabled = "no": is reserved: cluster mode is determined by `architecture`',
    ),
    "setting reserved by pattern": _bad(
        {"config": {"cluster-announce-ip": "10.0.0.1"}},
        '.config.cluster-announce-ip = "10.0.0.1": is reserved: each Pod announces its own host name and address; see '
        "`networking.access`",
    ),
    "port": _bad(
        {"config": {"port": 7000}},
        '.config.port = "7000": is reserved: clients, peers and probes depend on the listening addresses',
    ),
    "TLS by settings": _bad(
        {"config": {"tls-port": 6380, "tls-protocols": "TLSv1.3"}},
        '.config.tls-port = "6380": is reserved: use `networking.tls`',
        '.config.tls-protocols = "TLSv1.3": has no effect without TLS; set networking.tls',
    ),
    "TLS without certificates": _bad({"networking": {"tls": {}}}, ".networking.tls.certificate: is required"),
    "TLS as in valkey-operator": _bad(
        {"networking": {"tls": {"certificates": {"server": {"secretName": "tls"}}}}},
        ".networking.tls.certificate: is required",
        ".networking.tls.certificates = {…}: unknown key; write certificate.secretName instead of "
        "certificates.server.secretName",
    ),
    "ServiceAccount": _bad(
        {"serviceAccountName": "shop"},
        '.serviceAccountName = "shop": is not supported, because every Pod with that ServiceAccount could read the '
        "instance's passwords; see docs/how-to/customize-pods.md#serviceaccounts",
    ),
    "TLS at the top level": _bad(
        {"tls": {}}, ".tls = {}: has moved to networking.tls, as in `networking: {tls: {certificate: {secretName: …}}}`"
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
    "typo in a reserved setting": _bad(
        {"config": {"cluster-enable": True}},
        '.config.cluster-enable = "yes": Valkey 9.1 has no such setting, did you mean cluster-enabled?',
    ),
    "atomic migration before Valkey 9": _bad(
        {"version": "8.1", "migration": {"method": "atomic"}},
        '.migration.method = "atomic": atomic slot migration requires Valkey 9.0 or later; omit the key or use auto',
    ),
    "old name": _bad(
        {"config": {"slave-priority": 1, "replica-priority": 1}},
        ".config.slave-priority = 1: is another name for replica-priority; delete one",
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
    "malformed memory value": _bad(
        {"config": {"maxmemory-clients": "much"}}, f'.config.maxmemory-clients = "much": {MEMORY}'
    ),
    "line break": _bad(
        {"config": {"maxmemory-policy": "noeviction\nport 1"}},
        '.config.maxmemory-policy = "noeviction\\nport 1": must not contain a line break or another control character',
    ),
    "map for a value": _bad(
        {"config": {"save": {"900": 1}}},
        ".config.save = {…}: must be a string, an integer, a boolean or a list of strings",
    ),
    "fraction for a value": _bad(
        {"config": {"hz": 1.5}}, ".config.hz = 1.5: must be a string, an integer, a boolean or a list of strings"
    ),
    "save without pairs": _bad({"persistence": VOLUME, "config": {"save": "900"}}, f'.config.save = "900": {SAVE}'),
    "save with a control character": _bad(
        {"persistence": VOLUME, "config": {"save": ["900 1", "300 10\tx"]}},
        ".config.save = […]: must not contain a line break or another control character",
    ),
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
        '.config.notify-keyspace-events = "KEA!": must contain only the characters Ag$lshzxeKEtmdn',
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
        {"config": {"min-replicas-to-write": 2}},
        '.config.min-replicas-to-write = "2": would reject every write, because each primary has 1 replica',
    ),
    # Memory and resources.
    "maxmemory above the limit": _bad(
        {"resources": {"limits": {"memory": "128Mi"}}, "config": {"maxmemory": "1gb"}},
        '.config.maxmemory = "1gb": must be below the memory limit; the limit is 128Mi; omit maxmemory to use the '
        "default, 70% of the limit",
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
    "memory with an unknown unit": _bad(
        {"resources": {"limits": {"memory": "128MB"}}}, f'.resources.limits.memory = "128MB": {QUANTITY}'
    ),
    "no CPU": _bad({"resources": {"requests": {"cpu": 0}}}, ".resources.requests.cpu = 0: must be greater than 0"),
    "CPU as a boolean": _bad(
        {"resources": {"requests": {"cpu": True}}},
        ".resources.requests.cpu = true: must be a CPU quantity, such as 100m or 0.5",
    ),
    "negative CPU": _bad({"resources": {"requests": {"cpu": "-1"}}}, f'.resources.requests.cpu = "-1": {QUANTITY}'),
    # Persistence.
    "no size": _bad({"persistence": {"reclaimPolicy": "Retain"}}, ".persistence.size: is required"),
    "malformed size": _bad({"persistence": {"size": "1 Gi"}}, f'.persistence.size = "1 Gi": {QUANTITY}'),
    "size without a unit": _bad(
        {"persistence": {"size": "20"}}, '.persistence.size = "20": 20 bytes; did you mean 20Gi?'
    ),
    "size as a number without a unit": _bad(
        {"persistence": {"size": 1}}, ".persistence.size = 1: 1 byte; did you mean 1Gi?"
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
    "a large size without a unit": _bad(
        {"persistence": {"size": 512}}, ".persistence.size = 512: 512 bytes; did you mean 512Gi?"
    ),
    "persistence as a string": _bad(
        {"persistence": "10Gi"}, '.persistence = "10Gi": must be a map; write {size: 10Gi}'
    ),
    "persistence as a boolean": _bad({"persistence": True}, ".persistence = true: must be a map; write {size: …}"),
    "memory in place of requests and limits": _bad(
        {"resources": {"memory": "1Gi"}}, '.resources.memory = "1Gi": unknown key; valid keys: limits, requests'
    ),
    "memory in place of resources": _bad(
        {"resources": "1Gi"}, '.resources = "1Gi": must be a map with the keys requests, limits'
    ),
    "size as a list": _bad(
        {"persistence": {"size": ["1Gi"]}}, ".persistence.size = […]: must be a quantity of bytes, such as 128Mi or 1Gi"
    ),
    "lowercase reclaim policy": _bad(
        {"persistence": {"size": "1Gi", "reclaimPolicy": "retain"}},
        '.persistence.reclaimPolicy = "retain": must be Retain or Delete, did you mean Retain?',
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
    "Secret without a name": _bad({"auth": {"passwordSecret": {"key": "x"}}}, ".auth.passwordSecret.name: is required"),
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
        '.agent.image = "python": must have a tag or digest to pin the version, such as python:3.13-slim',
    ),
    "malformed agent image": _bad(
        {"agent": {"image": "Python 3"}},
        '.agent.image = "Python 3": must be an image reference, such as python:3.13-slim',
    ),
    "agent memory limit too low": _bad(
        {"agent": {"resources": {"limits": {"memory": "32Mi"}}}},
        '.agent.resources.limits.memory = "32Mi": an agent needs at least 64Mi',
    ),
    "agent's request above its limit": _bad(
        {"agent": {"resources": {"requests": {"cpu": 1}, "limits": {"cpu": "500m"}}}},
        '.agent.resources.requests.cpu = "1": must not exceed the limit of 500m',
    ),
    "unknown agent log format": _bad({"agent": {"log": "yaml"}}, '.agent.log = "yaml": must be text or json'),
    **BAD_REPLICATION,
}
