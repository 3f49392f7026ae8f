"""Parts of the stack config's JSON schema that cannot be derived from the models: examples and validation rules.

The models validate with functions, which this module approximates with JSON schema keywords. A rule here must never be
stricter than its validator: an editor may miss a mistake, but must accept every valid config. A test fails if a key has
no example.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from components.args.backup import BUCKET, MAX_AGE_DAYS, MAX_BACKUPS, RCLONE_IMAGE, TIMEOUT_RANGE_S
from components.args.bootstrap import BACKUP_NAME, SHA256
from components.args.instance import EXPORTER_IMAGE, NODE_TIMEOUT_MS
from components.args.networking import MAX_CLUSTER_DOMAIN
from components.args.sentinel import SentinelSettings
from components.args.users import COMMAND
from components.args.validation import SECRET_KEY
from components.config.validate import CLAMPED_RANGES
from components.config.versions import DEFAULT_VERSION, RELEASES, image_of
from components.manifests.monitoring.alerts import ALERT_NAMES
from components.names import MAX_INSTANCE_NAME, MAX_SENTINEL_OWNER
from valkeyctl.dataplane.auth.users import MAX_NAME_LENGTH
from valkeyctl.dataplane.model import MAX_REPLICAS, MAX_SHARDS

DIGEST = "sha256:" + "0" * 64
Schema = dict[str, Any]

_QUANTITY = r"^(\d+(\.\d*)?|\.\d+)([eE][+-]?\d+|Ki|Mi|Gi|Ti|Pi|Ei|n|u|m|k|M|G|T|P|E)?$"
#: A number without a unit needs at least seven digits; a smaller one most likely lacks its unit.
_BYTES = r"^((\d+(\.\d*)?|\.\d+)([eE][+-]?\d+|Ki|Mi|Gi|Ti|Pi|Ei|k|M|G|T|P|E)|\d{7,}(\.\d*)?)$"
_OBJECT_NAME: Schema = {"type": "string", "maxLength": 253, "pattern": r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"}
#: An image reference must end in a tag or a digest.
_PINNED = r"(:\w[\w.-]{0,127}|@sha256:[0-9a-f]{64})$"
_TOO_OLD = r":v?[0-7]\.\d+(\.\d+)?(-[\w.-]+)?$"

_CPU: Schema = {
    "anyOf": [{"type": "string", "pattern": _QUANTITY}, {"type": "number", "exclusiveMinimum": 0}],
}
_MEMORY: Schema = {"anyOf": [{"type": "string", "pattern": _BYTES}, {"type": "integer", "minimum": 2**20}]}
_SLOT = r"\s*0*(\d{1,4}|1[0-5]\d{3}|16[0-2]\d\d|163[0-7]\d|1638[0-3])\s*"
_RANGE = f"{_SLOT}(-{_SLOT})?"
#: A shard may own no slots.
_RANGES = rf"^({_RANGE}(,{_RANGE})*|\s*)$"

_QUALIFIED = r"[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"
_LABEL_KEY = rf"^([a-z0-9]([a-z0-9.-]*[a-z0-9])?/)?{_QUALIFIED}$"
_LABEL_VALUE: Schema = {"type": "string", "pattern": rf"^({_QUALIFIED})?$"}
_NODE_SELECTOR: Schema = {
    "type": "object",
    # `null` removes a label that `valkey:defaults` sets.
    "patternProperties": {_LABEL_KEY: {**_LABEL_VALUE, "type": ["string", "null"]}},
    "additionalProperties": False,
}
#: Kubernetes objects, which the API server validates.
_NAMED_OBJECTS: Schema = {"type": "array", "items": {"type": "object", "required": ["name"]}}
_STRING_MAP: Schema = {"type": "object", "additionalProperties": {"type": ["string", "null"]}}
_POD_SCHEMAS: Mapping[str, Schema] = {
    "containers": _NAMED_OBJECTS,
    "init_containers": _NAMED_OBJECTS,
    "volumes": _NAMED_OBJECTS,
    "pod_labels": _STRING_MAP,
    "pod_annotations": _STRING_MAP,
    "pod_security_context": {"type": "object"},
    "termination_grace_period_s": {"type": "integer", "minimum": 1},
}
_POD_EXAMPLES: Mapping[str, Any] = {
    "image_pull_secrets": [{"name": "registry"}],
    "containers": [{"name": "log-shipper", "image": "fluent/fluent-bit:4.0"}],
    "init_containers": [{"name": "setup", "image": "busybox:1.37", "command": ["true"]}],
    "volumes": [{"name": "scratch", "emptyDir": {}}],
    "pod_labels": {"team": "payments"},
    "pod_annotations": {"example.com/owner": "payments"},
    "pod_security_context": {"runAsUser": 10001, "runAsGroup": 10001, "fsGroup": 10001},
    "pod_disruption_budget": {"mode": "Disabled"},
    "termination_grace_period_s": 90,
}

_DNS_LABEL: Schema = {"pattern": r"^[a-z]([a-z0-9-]*[a-z0-9])?$"}
INSTANCE_NAME: Schema = {"maxLength": MAX_INSTANCE_NAME, **_DNS_LABEL}


def _strings(pattern: str) -> Schema:
    return {"type": "array", "items": {"type": "string", "pattern": f"^({pattern})$"}}


#: `<model>.<field>` → the schema to use instead of the one derived from the field's type.
SCHEMAS: Mapping[str, Schema] = {
    "Access.annotations": {"type": "object", "additionalProperties": {"type": ["string", "null"]}},
    "Access.ports": {
        "type": "object",
        "additionalProperties": {"type": ["integer", "null"], "minimum": 1, "maximum": 65535},
    },
    "Access.ip_families": {"type": "array", "items": {"enum": ["IPv4", "IPv6"]}, "uniqueItems": True},
    "Access.source_ranges": {"type": "array", "items": {"type": "string", "pattern": "/"}},
    "Hostnames.domain": _OBJECT_NAME,
    "Backup.rclone_image": {"type": "string", "pattern": _PINNED},
    "Backup.service_account_annotations": _STRING_MAP,
    "Backup.timeout_s": {"type": "integer", "minimum": TIMEOUT_RANGE_S[0], "maximum": TIMEOUT_RANGE_S[1]},
    "Bootstrap.rclone_image": {"type": "string", "pattern": _PINNED},
    "Bootstrap.service_account_annotations": _STRING_MAP,
    "BootstrapBackup.name": {"type": "string", "pattern": f"^{BACKUP_NAME}$"},
    "BootstrapRdb.sha256": {"type": "string", "pattern": f"^{SHA256}$"},
    "Source.port": {"type": "integer", "minimum": 1, "maximum": 65535},
    "SourceTls.certificate_secret": _OBJECT_NAME,
    "Retention.count": {"type": "integer", "minimum": 1, "maximum": MAX_BACKUPS},
    "Retention.max_age_days": {"type": "integer", "minimum": 1, "maximum": MAX_AGE_DAYS},
    "S3.bucket": {"type": "string", "pattern": f"^{BUCKET}$"},
    "S3.endpoint": {"type": "string", "pattern": "^https?://"},
    **dict.fromkeys(("S3Credentials.name", "CaSecret.name", "Pvc.claim_name"), _OBJECT_NAME),
    "Amounts.cpu": _CPU,
    "Amounts.memory": _MEMORY,
    "Persistence.size": _MEMORY,
    "Persistence.storage_class_name": _OBJECT_NAME,
    "SecretKey.name": _OBJECT_NAME,
    "User.name": {"type": "string", "maxLength": MAX_NAME_LENGTH, "pattern": r"^[^_\s]\S*$"},
    "UserPasswords.name": _OBJECT_NAME,
    "UserPasswords.keys": _strings(SECRET_KEY),
    **{f"UserCommands.{field}": _strings(COMMAND) for field in ("allow", "deny")},
    **{f"UserKeys.{field}": _strings(r"\S+") for field in ("read_write", "read_only", "write_only")},
    "UserChannels.patterns": _strings(r"\S+"),
    "Certificate.secret_name": _OBJECT_NAME,
    "Certificate.dns_names": {"type": "array", "items": {"type": "string", "pattern": r"^(\*\.)?[a-z0-9][a-z0-9.-]*$"}},
    "IssuerReference.name": _OBJECT_NAME,
    "IssuerReference.group": _OBJECT_NAME,
    "Networking.cluster_domain": {**_OBJECT_NAME, "maxLength": MAX_CLUSTER_DOMAIN},
    **{f"NetworkPolicyPeer.{key}": {"type": "object"} for key in ("pod_selector", "namespace_selector", "ip_block")},
    "ApiServerEgress.ports": {
        "type": "array",
        "items": {"type": "integer", "minimum": 1, "maximum": 65535},
        "minItems": 1,
    },
    "SecretKey.key": {"type": "string", "maxLength": 253, "pattern": r"^[-._a-zA-Z0-9]+$"},
    "Instance.image": {"type": "string", "allOf": [{"pattern": _PINNED}, {"not": {"pattern": _TOO_OLD}}]},
    # The enum gives editors completions; the pattern accepts any other release of a supported minor version.
    "Instance.version": {
        "anyOf": [
            {"enum": sorted({*RELEASES, *RELEASES.values()}, reverse=True)},
            {"type": "string", "pattern": rf"^({'|'.join(map(re.escape, RELEASES))})\.(0|[1-9]\d*)$"},
        ]
    },
    "Instance.shards": {"type": "integer", "minimum": 1, "maximum": MAX_SHARDS},
    "Instance.replicas": {"type": "integer", "minimum": 0, "maximum": MAX_REPLICAS},
    "Instance.slots": {
        "type": "object",
        "patternProperties": {
            r"^(0|[1-9]\d{0,2})$": {
                "anyOf": [{"type": "string", "pattern": _RANGES}, {"type": "integer", "minimum": 0, "maximum": 16383}]
            }
        },
        "additionalProperties": False,
    },
    "Instance.primaries": {
        "type": "object",
        "patternProperties": {r"^(0|[1-9]\d{0,2})$": {"type": "integer", "minimum": 0, "maximum": MAX_REPLICAS}},
        "additionalProperties": False,
    },
    "Instance.restart": {
        "anyOf": [{"type": "string", "maxLength": 253, "pattern": r"\S"}, {"type": "integer"}],
    },
    "Rollout.max_parallel_shards": {"type": "integer", "minimum": 1, "maximum": MAX_SHARDS},
    "Takeover.after_s": {"type": "integer", "minimum": 10, "maximum": 86400},
    "Migration.max_parallel": {"type": "integer", "minimum": 1, "maximum": MAX_SHARDS},
    "Migration.pipeline": {"type": "integer", "minimum": 1, "maximum": 10000},
    "Instance.timeout_s": {"type": "integer", "minimum": 10, "maximum": 86400},
    "Instance.architecture": {"type": "string", "enum": ["cluster", "failover", "replica"]},
    "Instance.primary": {"type": "integer", "minimum": 0, "maximum": MAX_REPLICAS},
    "Instance.min_replicas_to_write": {"type": "integer", "minimum": 0, "maximum": MAX_REPLICAS},
    "Instance.min_replicas_max_lag_s": {"type": "integer", "minimum": 1, "maximum": 3600},
    "Switchover.to": {"anyOf": [{"type": "integer", "minimum": 0, "maximum": MAX_REPLICAS}, {"const": "any"}]},
    "Auth.rotate": {"anyOf": [{"type": "string", "maxLength": 253, "pattern": r"\S"}, {"type": "integer"}]},
    "Switchover.token": {"anyOf": [{"type": "string", "maxLength": 253, "pattern": r"\S"}, {"type": "integer"}]},
    "AutomaticFailover.lease_duration_s": {"type": "integer", "minimum": 5, "maximum": 60},
    "Sentinel.replicas": {"type": "integer", "enum": [3, 5, 7, 9]},
    "Sentinel.image": {"type": "string", "allOf": [{"pattern": _PINNED}, {"not": {"pattern": _TOO_OLD}}]},
    "Sentinel.quorum": {"type": "integer", "minimum": 1, "maximum": 9},
    "Sentinel.down_after_ms": {"type": "integer", "minimum": 500, "maximum": 600000},
    "Sentinel.failover_timeout_ms": {"type": "integer", "minimum": 1000, "maximum": 3600000},
    "Sentinel.parallel_syncs": {"type": "integer", "minimum": 1, "maximum": 5},
    "SentinelReference.name": {**_DNS_LABEL, "type": "string", "maxLength": MAX_SENTINEL_OWNER},
    "SentinelReference.replicas": {"type": "integer", "enum": [3, 5, 7, 9]},
    "Agent.image": {"type": "string", "pattern": _PINNED},
    **{f"{model}.{field}": schema for model in ("Instance", "Sentinel") for field, schema in _POD_SCHEMAS.items()},
    "ImagePullSecret.name": _OBJECT_NAME,
    "Module.path": {"type": "string", "pattern": "^/"},
    "Module.args": {"type": "array", "items": {"type": ["string", "integer", "boolean"]}},
    "Exporter.image": {"type": "string", "pattern": _PINNED},
    "Exporter.args": {"type": "array", "items": {"type": "string"}},
    "Exporter.security_context": {"type": "object"},
    "Monitoring.labels": _STRING_MAP,
    "Monitoring.alert_labels": _STRING_MAP,
    "Monitoring.disabled_alerts": {"type": "array", "items": {"enum": list(ALERT_NAMES)}},
    "Scheduling.node_selector": _NODE_SELECTOR,
    "Scheduling.priority_class_name": _OBJECT_NAME,
    "Scheduling.affinity": {"type": "object"},
    "Scheduling.topology_spread_constraints": {
        "type": "array",
        "items": {"type": "object", "required": ["labelSelector"]},
    },
    "ZonePinning.zones": {
        "type": "array",
        "items": {**_LABEL_VALUE, "minLength": 1},
        "minItems": 1,
        "uniqueItems": True,
    },
    "Toleration.key": {"type": "string", "pattern": _LABEL_KEY},
    "Toleration.value": _LABEL_VALUE,
    "Toleration.toleration_s": {"type": "integer", "minimum": 0},
    "Kubernetes.context": {"type": "string", "pattern": r"\S"},
    "Kubernetes.namespace": {"type": "string", "maxLength": 63, "pattern": r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"},
    "Kubernetes.kubeconfig": {
        "anyOf": [
            {"type": "string", "pattern": r"\S"},
            # The format that `pulumi config set --secret --path` writes.
            {"type": "object", "patternProperties": {"^secure$": {"type": "string"}}, "additionalProperties": False},
        ],
    },
}

#: `<model>.<field>` → the schema of the shorthand that may replace the field's map.
WORDS_FOR_MAPPINGS: Mapping[str, Schema] = {
    "Instance.takeover": {"const": "never"},
    "Instance.automatic_failover": {"type": "boolean"},
    "Access.hostnames": {"type": "boolean"},
}

_PAIRS = r"([1-9]\d{0,8} \d{1,9})"
_BUFFERS = r"((normal|replica|slave|pubsub) \d+([bB]|[kKmMgG][bB]?)? \d+([bB]|[kKmMgG][bB]?)? \d+)"
#: Server setting with several entries → the pattern of one entry.
GRAMMARS: Mapping[str, str] = {
    "save": _PAIRS,
    "client-output-buffer-limit": _BUFFERS,
    "latency-tracking-info-percentiles": r"(100|\d{1,2}(\.\d+)?)",
}
#: Server setting with a single structured value → the pattern of that value.
WORDS: Mapping[str, str] = {"notify-keyspace-events": r"^[Ag$lshzxeKEtmdn]*$"}
#: Server setting whose accepted range is narrower than the server's → (minimum, maximum).
NARROWER: Mapping[str, tuple[int, int]] = {"cluster-node-timeout": NODE_TIMEOUT_MS, **CLAMPED_RANGES}
#: Defaults of the settings that require a restart, which `server_settings.DEFAULTS` does not include.
START_DEFAULTS: Mapping[str, str] = {
    "always-show-logo": "no",
    "cluster-databases": "1",
    "databases": "16",
    "disable-thp": "yes",
    "mptcp": "no",
    "rdbchecksum": "yes",
    "repl-mptcp": "no",
    "set-proc-title": "yes",
    "socket-mark-id": "0",
    "tcp-backlog": "511",
}

#: `<model>.<field>` → a typical value.
EXAMPLES: Mapping[str, Any] = {
    "StackConfig.kubernetes": {"context": "prod-cluster", "namespace": "valkey"},
    "StackConfig.defaults": {"version": DEFAULT_VERSION, "replicas": 2},
    "StackConfig.instances": {"sessions": {"shards": 3, "replicas": 1}},
    "Kubernetes.context": "prod-cluster",
    "Kubernetes.namespace": "valkey",
    "Kubernetes.kubeconfig": "~/.kube/config",
    "Kubernetes.transport": "direct",
    "Instance.architecture": "cluster",
    "Instance.primary": 1,
    "Instance.switchover": {"to": "any", "token": "2026-11-30"},
    "Switchover.to": 1,
    "Switchover.token": "2026-11-30",
    "Auth.rotate": "2026-11-30",
    "Sentinel.anonymous_discovery": True,
    "Instance.min_replicas_to_write": 1,
    "Instance.min_replicas_max_lag_s": 5,
    "Instance.automatic_failover": {"leaseDurationSeconds": 15},
    "AutomaticFailover.enabled": True,
    "AutomaticFailover.lease_duration_s": 15,
    "Instance.sentinel": {"replicas": 5, "downAfterMilliseconds": 2000},
    "Sentinel.replicas": 5,
    "Sentinel.image": f"{image_of(DEFAULT_VERSION)}@{DIGEST}",
    "Sentinel.resources": {"requests": {"cpu": "20m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}},
    "SentinelResources.requests": {"cpu": "20m", "memory": "32Mi"},
    "SentinelResources.limits": {"memory": "64Mi"},
    "Sentinel.persistence": {"size": "64Mi"},
    "Sentinel.quorum": 2,
    "Sentinel.allow_small_quorum": True,
    "Sentinel.down_after_ms": 2000,
    "Sentinel.failover_timeout_ms": 30000,
    "Sentinel.parallel_syncs": 2,
    "Sentinel.reference": {"name": "shared"},
    "SentinelReference.name": "shared",
    "SentinelReference.replicas": 5,
    "Instance.image": f"{image_of(DEFAULT_VERSION)}@{DIGEST}",
    "Instance.version": DEFAULT_VERSION,
    "Instance.shards": 6,
    "Instance.allow_few_shards": True,
    "Instance.replicas": 2,
    "Instance.slots": {"0": "0-5460", "1": "5461-10922", "2": "10923-16383"},
    "Instance.config": {"maxmemory-policy": "allkeys-lru"},
    "Instance.persistence": {"size": "10Gi"},
    "Instance.resources": {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"memory": "1Gi"}},
    "Instance.migration": {"maxParallel": 4},
    "Migration.max_parallel": 4,
    "Migration.method": "keys",
    "Migration.pipeline": 200,
    "Instance.auth": {"passwordSecret": {"name": "sessions-password"}},
    "Instance.networking": {"tls": {"certificate": {"secretName": "sessions-tls"}}},
    "Networking.access": {"type": "LoadBalancer"},
    "Access.type": "LoadBalancer",
    "Access.annotations": {"networking.gke.io/load-balancer-type": "Internal"},
    "Access.ports": {"s0-0": 30079},
    "Access.hostnames": True,
    "Access.ip_families": ["IPv4"],
    "Access.source_ranges": ["10.0.0.0/8"],
    "Access.sentinels": False,
    "Hostnames.enabled": True,
    "Hostnames.domain": "valkey.example.com",
    "Networking.tls": {"certificate": {"secretName": "sessions-tls"}},
    "Networking.policy": {"clients": [{"podSelector": {"matchLabels": {"app": "web"}}}], "egress": True},
    "Networking.cluster_domain": "cluster.local",
    "NetworkPolicy.enabled": False,
    "NetworkPolicy.clients": [{"podSelector": {"matchLabels": {"app": "web"}}}],
    "NetworkPolicy.scrapers": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}],
    "NetworkPolicy.egress": True,
    "NetworkPolicy.api_server": {"ports": [8443]},
    "NetworkPolicyPeer.pod_selector": {"matchLabels": {"app": "web"}},
    "NetworkPolicyPeer.namespace_selector": {"matchLabels": {"kubernetes.io/metadata.name": "shop"}},
    "NetworkPolicyPeer.ip_block": {"cidr": "10.0.0.0/16"},
    "ApiServerEgress.to": [{"ipBlock": {"cidr": "10.0.0.0/28"}}],
    "ApiServerEgress.ports": [8443],
    "Certificate.issuer_ref": {"name": "internal-ca", "kind": "ClusterIssuer"},
    "Certificate.dns_names": ["sessions.example.com"],
    "IssuerReference.name": "internal-ca",
    "IssuerReference.kind": "ClusterIssuer",
    "IssuerReference.group": "cert-manager.io",
    "Tls.client_auth": "required",
    "Tls.certificate": {"secretName": "sessions-tls"},
    "Instance.users": [{"name": "app", "commands": {"allow": ["@read"]}, "keys": {"readOnly": ["app:*"]}}],
    "User.name": "app",
    "User.enabled": False,
    "User.password_secret": {"name": "app-passwords", "keys": ["current", "previous"]},
    "User.nopass": True,
    "User.resetpass": True,
    "User.commands": {"allow": ["@all"], "deny": ["@dangerous"]},
    "User.keys": {"readWrite": ["app:*"]},
    "User.channels": {"patterns": ["notifications:*"]},
    "User.permissions": "(+get ~shared:*)",
    "UserPasswords.name": "app-passwords",
    "UserPasswords.keys": ["current", "previous"],
    "UserCommands.allow": ["@read", "set", "client|setname"],
    "UserCommands.deny": ["@dangerous"],
    "UserKeys.read_write": ["app:*"],
    "UserKeys.read_only": ["shared:*"],
    "UserKeys.write_only": ["audit:*"],
    "UserChannels.patterns": ["notifications:*"],
    "Instance.agent": {"log": "json"},
    "Instance.rollout": {"maxParallelShards": 2},
    "Instance.restart": "2026-11-30",
    "Instance.paused": True,
    "Instance.workload_type": "StatefulSet",
    "Instance.primaries": {"0": 1},
    "Instance.prefer_ordinal_zero": True,
    "Instance.takeover": {"afterSeconds": 60},
    "Instance.timeout_s": 900,
    "Instance.allow_data_loss": True,
    "Instance.protect": True,
    "Resources.requests": {"cpu": "500m", "memory": "1Gi"},
    "Resources.limits": {"memory": "1Gi"},
    "AgentResources.requests": {"cpu": "10m", "memory": "64Mi"},
    "AgentResources.limits": {"memory": "256Mi"},
    "Amounts.cpu": "500m",
    "Amounts.memory": "1Gi",
    "Agent.image": "python:3.13-slim",
    "Agent.resources": {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"memory": "256Mi"}},
    "Agent.heal": False,
    "Agent.admission_policy": True,
    "Agent.log": "json",
    "Instance.exporter": {"enabled": False},
    "Exporter.enabled": False,
    "Exporter.image": f"registry.example.com/{EXPORTER_IMAGE}",
    "Exporter.args": ["-ping-on-connect"],
    "Exporter.resources": {"requests": {"cpu": "10m", "memory": "24Mi"}, "limits": {"memory": "64Mi"}},
    "Exporter.security_context": {"runAsUser": 59000},
    "ExporterResources.requests": {"cpu": "10m", "memory": "24Mi"},
    "ExporterResources.limits": {"memory": "64Mi"},
    "Instance.monitoring": {"podMonitor": True, "prometheusRule": True},
    "Instance.backup": {"schedule": "0 3 * * *", "destination": {"s3": {"bucket": "backups"}}},
    "Backup.schedule": "0 3 * * *",
    "Backup.time_zone": "Europe/Berlin",
    "Backup.destination": {"s3": {"bucket": "backups"}},
    "Backup.retention": {"count": 14, "maxAgeDays": 30},
    "Backup.timeout_s": 7200,
    "Backup.before_upgrade": False,
    "Backup.resources": {"requests": {"cpu": "500m", "memory": "256Mi"}, "limits": {"memory": "256Mi"}},
    "Backup.rclone_image": f"registry.example.com/{RCLONE_IMAGE}",
    "Backup.service_account_annotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::123456789012:role/backup"},
    "Instance.bootstrap": {"backup": {"name": "latest", "s3": {"bucket": "backups", "path": "prod/sessions"}}},
    "Bootstrap.backup": {"name": "latest", "s3": {"bucket": "backups", "path": "prod/sessions"}},
    "Bootstrap.rdb": {"file": "dump.rdb", "pvc": {"claimName": "imports"}},
    "Bootstrap.source": {"host": "redis.legacy.svc", "passwordSecret": {"name": "legacy-redis"}},
    "Bootstrap.scratch_resources": {"requests": {"memory": "8Gi"}, "limits": {"memory": "8Gi"}},
    "Bootstrap.resources": {"requests": {"cpu": "1", "memory": "512Mi"}, "limits": {"memory": "512Mi"}},
    "Bootstrap.rclone_image": f"registry.example.com/{RCLONE_IMAGE}",
    "Bootstrap.service_account_annotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::123456789012:role/restore"},
    **{f"{model}.s3": {"bucket": "backups", "path": "prod/sessions"} for model in ("BootstrapBackup", "BootstrapRdb")},
    **{f"{model}.pvc": {"claimName": "backups"} for model in ("BootstrapBackup", "BootstrapRdb")},
    "BootstrapBackup.name": "20261130-030000-4f9c",
    "BootstrapRdb.file": "exports/dump.rdb",
    "BootstrapRdb.sha256": DIGEST.removeprefix("sha256:"),
    "Source.host": "redis.legacy.svc",
    "Source.port": 6380,
    "Source.username": "migration",
    "Source.password_secret": {"name": "legacy-redis", "key": "redis-password"},
    "Source.tls": {"caSecret": {"name": "legacy-ca"}},
    "Source.follow": True,
    "SourceTls.ca_secret": {"name": "legacy-ca"},
    "SourceTls.certificate_secret": "legacy-client",
    "SourceTls.server_name": "redis.example.com",
    "JobResources.requests": {"cpu": "500m", "memory": "256Mi"},
    "JobResources.limits": {"memory": "256Mi"},
    "Retention.count": 14,
    "Retention.max_age_days": 30,
    "Destination.s3": {"bucket": "backups", "credentialsSecret": {"name": "backup-credentials"}},
    "Destination.pvc": {"claimName": "backups"},
    "S3.bucket": "backups",
    "S3.path": "prod/sessions",
    "S3.endpoint": "https://s3.example.com",
    "S3.region": "eu-west-1",
    "S3.provider": "Minio",
    "S3.credentials_secret": {"name": "backup-credentials"},
    "S3.ca_secret": {"name": "s3-ca"},
    "S3Credentials.name": "backup-credentials",
    "S3Credentials.access_key_id_key": "accessKey",
    "S3Credentials.secret_access_key_key": "secretKey",
    "CaSecret.name": "s3-ca",
    "CaSecret.key": "ca.crt",
    "Pvc.claim_name": "backups",
    "Pvc.path": "prod/sessions",
    "Monitoring.pod_monitor": True,
    "Monitoring.prometheus_rule": True,
    "Monitoring.grafana_dashboard": True,
    "Monitoring.labels": {"release": "kube-prometheus-stack"},
    "Monitoring.alert_labels": {"team": "payments"},
    "Monitoring.disabled_alerts": ["ValkeyEvictingKeys"],
    "Monitoring.runbook_url": "https://git.example.com/platform/valkey/blob/main/docs/runbook.md",
    "Persistence.size": "10Gi",
    "Persistence.storage_class_name": "fast",
    "Persistence.reclaim_policy": "Retain",
    "Auth.password_secret": {"name": "sessions-password", "key": "password"},
    "SecretKey.name": "sessions-password",
    "Certificate.secret_name": "sessions-tls",
    "SecretKey.key": "password",
    "Takeover.after_s": 60,
    "Rollout.max_parallel_shards": 2,
    **{f"{model}.{field}": example for model in ("Instance", "Sentinel") for field, example in _POD_EXAMPLES.items()},
    "ImagePullSecret.name": "registry",
    "PodDisruptionBudget.mode": "Shard",
    "Instance.modules": [{"path": "/usr/lib/valkey/libjson.so"}],
    "Module.path": "/usr/lib/valkey/libjson.so",
    "Module.args": ["--reader-threads", 4],
    "Instance.scheduling": {"node": {"spread": {"shard": {"mode": "Required"}}}},
    "Sentinel.scheduling": {"nodeSelector": {"pool": "system"}},
    "Scheduling.node_selector": {"disk": "ssd"},
    "Scheduling.tolerations": [{"key": "dedicated", "value": "valkey", "effect": "NoSchedule"}],
    "Scheduling.priority_class_name": "databases",
    "Scheduling.affinity": {
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{"matchExpressions": [{"key": "spot", "operator": "DoesNotExist"}]}]
            }
        }
    },
    "Scheduling.topology_spread_constraints": [
        {
            "maxSkew": 1,
            "topologyKey": "example.com/rack",
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": {"app.kubernetes.io/instance": "sessions"}},
        }
    ],
    "Scheduling.node": {"spread": {"shard": {"mode": "Required"}}},
    "Scheduling.zone": {"spread": {"shard": {"mode": "Preferred"}}},
    "NodeScheduling.spread": {"shard": {"mode": "Required"}},
    "ZoneScheduling.spread": {"shard": {"mode": "Preferred"}},
    "ZoneScheduling.pinning": {"zones": ["eu-west-1a", "eu-west-1b"]},
    "ZonePinning.zones": ["eu-west-1a", "eu-west-1b"],
    **{f"Spread.{group}": {"mode": "Preferred"} for group in ("shard", "primaries", "pods")},
    "SpreadRule.mode": "Required",
    "Toleration.key": "dedicated",
    "Toleration.operator": "Exists",
    "Toleration.value": "valkey",
    "Toleration.effect": "NoSchedule",
    "Toleration.toleration_s": 300,
}

_NULL: Schema = {"type": "null"}
_WITH_REFERENCE: Schema = {"properties": {"reference": {"type": "object"}}, "required": ["reference"]}
#: Keys that configure Sentinel Pods, and therefore conflict with `reference`.
_OF_SENTINEL_PODS = [str(field.alias) for field in SentinelSettings.model_fields.values()]
#: Rules that involve several keys of an instance. Rules that need arithmetic are checked only by the program.
INSTANCE_RULES: list[Schema] = [
    {
        "not": {
            "properties": {key: {"type": "string"} for key in ("image", "version")},
            "required": ["image", "version"],
        }
    },
    {
        "if": {"properties": {"primary": {"type": "integer"}}, "required": ["primary"]},
        "then": {"properties": {"switchover": _NULL}},
    },
    {
        "if": {"properties": {"sentinel": {"type": "object", **_WITH_REFERENCE}}, "required": ["sentinel"]},
        "then": {"properties": {"sentinel": {"properties": dict.fromkeys(_OF_SENTINEL_PODS, _NULL)}}},
    },
    {
        "if": {"properties": {"version": {"type": "string", "pattern": r"^8\."}}, "required": ["version"]},
        "then": {"properties": {"migration": {"properties": {"method": {"not": {"const": "atomic"}}}}}},
    },
]

_YES: Schema = {"anyOf": [{"const": True}, {"type": "string", "pattern": "^[yY][eE][sS]$"}]}
_NOTHING: Schema = {"enum": ["", []]}
#: Rules that apply only without `valkey:defaults`, because the defaults could supply a missing key.
LONE_INSTANCE_RULES: list[Schema] = [
    {
        "if": {"properties": {"shards": {"type": "integer", "maximum": 2}}, "required": ["shards"]},
        "then": {"properties": {"allowFewShards": {"const": True}}, "required": ["allowFewShards"]},
    },
    {
        "if": {"not": {"properties": {"persistence": {"type": "object"}}, "required": ["persistence"]}},
        "then": {
            "properties": {
                "paused": {"const": False},
                "config": {"properties": {"appendonly": {"not": _YES}, "save": _NOTHING}},
            }
        },
    },
    *(
        {
            "if": {"properties": {"replicas": {"const": replicas}}, "required": ["replicas"] if replicas != 1 else []},
            "then": {"properties": {"config": {"properties": {"min-replicas-to-write": {"maximum": replicas}}}}},
        }
        for replicas in range(MAX_REPLICAS + 1)
    ),
]
