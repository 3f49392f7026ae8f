"""Rules of the stack config's JSON schema that cannot be derived from the models.

The models validate with functions, which this module approximates with JSON schema keywords. A rule here must never be
stricter than its validator: an editor may miss a mistake, but must accept every valid config. A new key needs no entry,
unless editors should check more than its type and range.
"""

import re
from collections.abc import Mapping
from typing import Any, get_args

from valkey_components.args.instance import Image
from valkey_components.args.instance_rules import NODE_TIMEOUT_MS
from valkey_components.args.jobs.backup import BUCKET
from valkey_components.args.jobs.bootstrap import BACKUP_NAME, SHA256
from valkey_components.args.networking import MAX_CLUSTER_DOMAIN
from valkey_components.args.sentinel import SentinelSettings
from valkey_components.args.users import COMMAND
from valkey_components.args.validation import SECRET_KEY, KubernetesObject, ObjectName, ShortString
from valkey_components.config.versions import RELEASES
from valkey_components.manifests.monitoring.alerts import ALERT_NAMES
from valkey_components.names import MAX_INSTANCE_NAME, MAX_SENTINEL_OWNER
from valkeyctl.dataplane.auth.users import MAX_NAME_LENGTH
from valkeyctl.dataplane.directives.catalog import NEWEST
from valkeyctl.dataplane.directives.values import NARROWER_RANGES
from valkeyctl.dataplane.model import MAX_REPLICAS
from valkeyctl.operations.inputs.consent import CODES_PATTERN

Schema = dict[str, Any]

_UP_TO_NEWEST = (*map(str, range(NEWEST[0])), *(rf"{NEWEST[0]}\.{minor}" for minor in range(NEWEST[1] + 1)))
#: Matches a minor version that is newer than the catalog.
NEWER_VERSION = rf"(?!({'|'.join(_UP_TO_NEWEST)})\b)[1-9]\d*\.(0|[1-9]\d*)"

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
}

_DNS_LABEL: Schema = {"pattern": r"^[a-z]([a-z0-9-]*[a-z0-9])?$"}
INSTANCE_NAME: Schema = {"maxLength": MAX_INSTANCE_NAME, **_DNS_LABEL}


def _strings(pattern: str) -> Schema:
    return {"type": "array", "items": {"type": "string", "pattern": f"^({pattern})$"}}


#: The validator of a type that many fields share → the schema of that type.
VALIDATED: Mapping[object, Schema] = {
    get_args(annotated)[1].func: schema
    for annotated, schema in (
        (ObjectName, _OBJECT_NAME),
        (KubernetesObject, {"type": "object"}),
        (Image, {"type": "string", "allOf": [{"pattern": _PINNED}, {"not": {"pattern": _TOO_OLD}}]}),
        (ShortString, {"anyOf": [{"type": "string", "maxLength": 253, "pattern": r"\S"}, {"type": "integer"}]}),
    )
}

#: `<model>.<field>` → the schema to use instead of the one derived from the field's type.
SCHEMAS: Mapping[str, Schema] = {
    "Access.annotations": {"type": "object", "additionalProperties": {"type": ["string", "null"]}},
    "Access.ports": {
        "type": "object",
        "additionalProperties": {"type": ["integer", "null"], "minimum": 1, "maximum": 65535},
    },
    "Instance.allow_data_loss": {"anyOf": [{"type": "string", "pattern": f"^{CODES_PATTERN}$"}, {"const": False}]},
    "Access.ip_families": {"type": "array", "items": {"enum": ["IPv4", "IPv6"]}, "uniqueItems": True},
    "Access.source_ranges": {"type": "array", "items": {"type": "string", "pattern": "/"}},
    "Hostnames.domain": _OBJECT_NAME,
    "Backup.rclone_image": {"type": "string", "pattern": _PINNED},
    "Backup.service_account_annotations": _STRING_MAP,
    "Bootstrap.rclone_image": {"type": "string", "pattern": _PINNED},
    "Bootstrap.service_account_annotations": _STRING_MAP,
    "BootstrapBackup.name": {"type": "string", "pattern": f"^{BACKUP_NAME}$"},
    "BootstrapRdb.sha256": {"type": "string", "pattern": f"^{SHA256}$"},
    "S3.bucket": {"type": "string", "pattern": f"^{BUCKET}$"},
    "Azure.container": {"type": "string", "pattern": f"^{BUCKET}$"},
    "Gcs.bucket": {"type": "string", "pattern": f"^{BUCKET}$"},
    **{f"{model}.endpoint": {"type": "string", "pattern": "^https?://"} for model in ("S3", "Azure", "Gcs")},
    "Pvc.size": _MEMORY,
    "Amounts.cpu": _CPU,
    "Amounts.memory": _MEMORY,
    "Persistence.size": _MEMORY,
    "User.name": {"type": "string", "maxLength": MAX_NAME_LENGTH, "pattern": r"^[^_\s]\S*$"},
    "ConnectionSecret.namespaces": _strings(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"),
    "UserPasswords.keys": _strings(SECRET_KEY),
    **{f"UserCommands.{field}": _strings(COMMAND) for field in ("allow", "deny")},
    **{f"UserKeys.{field}": _strings(r"\S+") for field in ("read_write", "read_only", "write_only")},
    "UserChannels.patterns": _strings(r"\S+"),
    "Certificate.dns_names": {"type": "array", "items": {"type": "string", "pattern": r"^(\*\.)?[a-z0-9][a-z0-9.-]*$"}},
    "ClientCa.key": {"type": "string", "maxLength": 253, "pattern": r"^[-._a-zA-Z0-9]+$"},
    "Networking.cluster_domain": {**_OBJECT_NAME, "maxLength": MAX_CLUSTER_DOMAIN},
    **{f"NetworkPolicyPeer.{key}": {"type": "object"} for key in ("pod_selector", "namespace_selector", "ip_block")},
    "ApiServerEgress.ports": {
        "type": "array",
        "items": {"type": "integer", "minimum": 1, "maximum": 65535},
        "minItems": 1,
    },
    "SecretKey.key": {"type": "string", "maxLength": 253, "pattern": r"^[-._a-zA-Z0-9]+$"},
    # The enum gives editors completions; the patterns accept any other release of a supported or newer minor version.
    "Instance.version": {
        "anyOf": [
            {"enum": sorted({*RELEASES, *RELEASES.values()}, reverse=True)},
            {"type": "string", "pattern": rf"^({'|'.join(map(re.escape, RELEASES))})\.(0|[1-9]\d*)$"},
            {"type": "string", "pattern": rf"^{NEWER_VERSION}(\.(0|[1-9]\d*))?$"},
        ]
    },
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
    "Instance.architecture": {"type": "string", "enum": ["cluster", "failover", "replica"]},
    "Instance.primary": {"type": "integer", "minimum": 0, "maximum": MAX_REPLICAS},
    "Switchover.to": {"anyOf": [{"type": "integer", "minimum": 0, "maximum": MAX_REPLICAS}, {"const": "any"}]},
    "Sentinel.replicas": {"type": "integer", "enum": [3, 5, 7, 9]},
    "SentinelReference.name": {**_DNS_LABEL, "type": "string", "maxLength": MAX_SENTINEL_OWNER},
    "SentinelReference.replicas": {"type": "integer", "enum": [3, 5, 7, 9]},
    "Instance.image_registry": {"type": "string", "pattern": "^(localhost|[^/]*[.:])"},
    "Agent.image": {"type": "string", "pattern": _PINNED},
    **{
        f"{model}.{field}": schema
        for model in ("Instance", "Sentinel", "Backup", "Bootstrap")
        for field, schema in _POD_SCHEMAS.items()
    },
    **{f"{model}.termination_grace_period_s": {"type": "integer", "minimum": 1} for model in ("Instance", "Sentinel")},
    "Instance.labels": _STRING_MAP,
    "Instance.annotations": _STRING_MAP,
    "Module.path": {"type": "string", "pattern": "^/"},
    "Module.args": {"type": "array", "items": {"type": ["string", "integer", "boolean"]}},
    "Exporter.image": {"type": "string", "pattern": _PINNED},
    "Monitoring.labels": _STRING_MAP,
    "Monitoring.alert_labels": _STRING_MAP,
    "Monitoring.disabled_alerts": {"type": "array", "items": {"enum": list(ALERT_NAMES)}},
    "Scheduling.node_selector": _NODE_SELECTOR,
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
    "Certificate.generate": {"type": "boolean"},
    "Tls.client_auth": {"enum": ["none", "optional", "required"]},
    "Instance.persistence": {"const": False},
    "Sentinel.persistence": {"const": False},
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
WORDS: Mapping[str, str] = {"notify-keyspace-events": r"^[Ag$lshzxeKEtmdnp]*$"}
#: Server setting whose accepted range is narrower than the server's → (minimum, maximum).
NARROWER: Mapping[str, tuple[int, int]] = {"cluster-node-timeout": NODE_TIMEOUT_MS, **NARROWER_RANGES}
#: Defaults of the settings that require a restart, which `server_settings.DEFAULTS` does not include.
START_DEFAULTS: Mapping[str, str] = {
    "always-show-logo": "no",
    "cluster-databases": "1",
    "databases": "16",
    "disable-thp": "yes",
    "forkless-infrastructure-enabled": "yes",
    "forkless-policy": "prefer-forkless",
    "mptcp": "no",
    "rdbchecksum": "yes",
    "repl-mptcp": "no",
    "set-proc-title": "yes",
    "socket-mark-id": "0",
    "tcp-backlog": "511",
}


_NULL: Schema = {"type": "null"}
_WITH_REFERENCE: Schema = {"properties": {"reference": {"type": "object"}}, "required": ["reference"]}
#: Keys that configure Sentinel Pods, and therefore conflict with `reference`.
_OF_SENTINEL_PODS: Schema = {
    **{str(field.alias): _NULL for field in SentinelSettings.model_fields.values()},
    "persistence": {"enum": [None, False]},
}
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
        "then": {"properties": {"sentinel": {"properties": _OF_SENTINEL_PODS}}},
    },
    {
        "if": {"properties": {"version": {"type": "string", "pattern": r"^8\."}}, "required": ["version"]},
        "then": {"properties": {"migration": {"properties": {"method": {"not": {"const": "atomic"}}}}}},
    },
]

_YES: Schema = {"anyOf": [{"const": True}, {"type": "string", "pattern": "^[yY][eE][sS]$"}]}
_NOTHING: Schema = {"enum": ["", []]}
_EVICTS_ANY_KEY: Schema = {
    "type": "object",
    "properties": {"maxmemory-policy": {"type": "string", "pattern": "^[aA][lL][lL][kK][eE][yY][sS]-"}},
    "required": ["maxmemory-policy"],
}
_IS_CACHE: Schema = {
    "anyOf": [
        {"properties": {"config": _EVICTS_ANY_KEY}, "required": ["config"]},
        {"properties": {"workloadType": {"const": "Deployment"}}, "required": ["workloadType"]},
    ]
}
#: Rules that apply only without `valkey:defaults`, because the defaults could supply a missing key.
LONE_INSTANCE_RULES: list[Schema] = [
    {"if": _IS_CACHE, "else": {"properties": {"persistence": {"not": _NULL}}, "required": ["persistence"]}},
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
