"""The list of rules: for each its name, user-facing text, check functions and profile parameters.

To add a rule, write a check function in `checks/`, add a `Rule` here, and set its level in each profile.
"""

from typing import Any

from .checks import (
    access,
    data,
    images,
    network,
    passwords,
    patches,
    permissions,
    pod_security,
    redundancy,
    resources,
    users,
)
from .model import Parameter, Rule


def _choice(default: str, *values: str, description: str) -> Parameter:
    return Parameter({"type": "string", "enum": list(values), "description": description}, default)


def _integer(default: int, minimum: int, description: str) -> Parameter:
    return Parameter({"type": "integer", "minimum": minimum, "description": description}, default)


def _flag(*, default: bool, description: str) -> Parameter:
    return Parameter({"type": "boolean", "description": description}, default)


def _strings(default: list[str], description: str, one_of: tuple[str, ...] = ()) -> Parameter:
    items: dict[str, Any] = {"type": "string"}
    if one_of:
        items["enum"] = list(one_of)
    return Parameter({"type": "array", "items": items, "description": description}, default)


#: The kinds that the `protected` rule accepts. A closed list makes a misspelled kind an error.
_PROTECTABLE = (
    "StatefulSet",
    "PersistentVolumeClaim",
    "PersistentVolume",
    "Deployment",
    "Secret",
    "ConfigMap",
    "Service",
    "Namespace",
)
_STRENGTH = _choice(
    "preferred",
    "preferred",
    "required",
    description="`preferred` accepts soft and hard scheduling constraints. `required` accepts only hard ones.",
)

RULES: tuple[Rule, ...] = (
    Rule(
        "image-pinned",
        "Images must be pinned.",
        "a floating tag can resolve to a different, untested image whenever a Pod restarts",
        "use a full version (`valkey/valkey:9.1.5`) and, if the profile requires one, a digest "
        "(`valkey/valkey:9.1.5@sha256:...`)",
        spec_remedy="in {*.image}, use a full version and, if the profile requires one, a digest (`@sha256:...`)",
        check=images.pinned,
        limitations="patch and list resources such as `StatefulSetPatch` and `StatefulSetList`. This applies to "
        "every rule about Pods",
        parameters={
            "require": _choice(
                "release",
                "line",
                "release",
                "digest",
                description="The minimum precision: `line` for a minor version (`9.1`), `release` for a full version "
                "(`9.1.5`), or `digest`.",
            )
        },
    ),
    Rule(
        "version-patched",
        "Valkey must have the known security fixes.",
        "a client can exploit a published vulnerability to crash the server or run code in it",
        "use the newest patch release",
        spec_remedy="set {version} to a minor version, or use the newest patch release in {*.image}",
        check=images.patched,
        valkey_only=True,
        limitations="tags without a patch number, `valkey-bundle`, whose patch numbers are its own, versions before "
        "8.0, and advisories that are newer than this pack",
    ),
    Rule(
        "approved-registries",
        "Images must come from approved registries.",
        "an image from another registry may not be scanned, and may change or disappear",
        "use an image from an approved registry",
        spec_remedy="set {imageRegistry} to an approved registry, change {*.image}, or add the registry to "
        "`registries` in the profile",
        check=images.approved_registries,
        parameters={
            "registries": _strings(
                [],
                "Approved registries or repository prefixes, matched on whole path segments. `valkey` means "
                "`docker.io/valkey`. An empty list allows any registry.",
            )
        },
    ),
    Rule(
        "resources-declared",
        "Containers must have resource requests and a memory limit.",
        "without requests the scheduler overcommits the node, and without a memory limit one server can exhaust "
        "the node's memory",
        "set the container's requests and limits",
        spec_remedy="set the missing fields in {*.resources}",
        check=resources.requests_and_limits,
        parameters={
            "required": _strings(
                ["requests.cpu", "requests.memory", "limits.memory"],
                "The fields of `resources` that every container must set.",
                one_of=("requests.cpu", "requests.memory", "limits.cpu", "limits.memory"),
            )
        },
    ),
    Rule(
        "maxmemory-below-limit",
        "maxmemory must be below the memory limit.",
        "a server also needs memory for copy-on-write during a fork, buffers and fragmentation; without headroom "
        "it is OOM-killed under heavy writes",
        "lower `maxmemory`, or raise the container's memory limit",
        spec_remedy="raise {resources.limits.memory}, or lower {config.maxmemory}. If you omit it, it follows the "
        "limit",
        stack_check=resources.maxmemory,
        parameters={
            "maxPercent": Parameter(
                {
                    "type": "number",
                    "exclusiveMinimum": 0,
                    "maximum": 100,
                    "description": "The maximum value of maxmemory, as a percentage of the memory limit.",
                },
                90,
            )
        },
        valkey_only=True,
    ),
    Rule(
        "volume-size",
        "Volumes must have room for an AOF rewrite or an RDB save at maxmemory.",
        "a server writes the new file before it deletes the old ones, and rejects writes once its volume is full",
        "enlarge the volume to 3 times maxmemory with AOF, 2 times with RDB, or 4 times with both",
        spec_remedy="raise {persistence.size} to 3 times maxmemory with AOF, 2 times with RDB, or 4 times with both; "
        "or lower {config.maxmemory}",
        stack_check=resources.volume_size,
        valkey_only=True,
        limitations="volumes that do not come from a `volumeClaimTemplate`, and PVCs that were expanded outside Pulumi",
    ),
    Rule(
        "grace-period",
        "Servers must have enough time to shut down gracefully.",
        "a primary that is killed before its switchover completes loses the writes that are not yet replicated",
        "raise terminationGracePeriodSeconds",
        spec_remedy="raise {terminationGracePeriodSeconds}",
        check=resources.grace_period,
        parameters={
            "seconds": _integer(30, 0, "The minimum grace period, in seconds."),
            "secondsPersistent": _integer(60, 0, "The minimum for servers with a persistent volume, in seconds."),
        },
    ),
    Rule(
        "replicas-declared",
        "Every primary must have replicas.",
        "without a replica, losing a Pod or a node causes data loss, or an outage until the Pod returns",
        "raise spec.replicas of the StatefulSet",
        spec_remedy="raise {replicas}",
        check=redundancy.replicas,
        stack_check=redundancy.replicas_across_workloads,
        reports_each_workload=True,
        parameters={"minReplicas": _integer(1, 0, "The minimum number of replicas per primary.")},
        valkey_only=True,
    ),
    Rule(
        "sentinel-quorum",
        "The number of Sentinels must be odd and at least 3, and the quorum must be a majority.",
        "a failover needs the votes of a majority of the Sentinels, also after one is lost; a smaller quorum lets "
        "a minority declare a healthy primary down",
        "run 3 or 5 Sentinels, and set the quorum to more than half of them",
        spec_remedy="set {sentinel.replicas} to 3 or 5, and {sentinel.quorum} to more than half of that",
        stack_check=redundancy.sentinel_quorum,
        reports_each_workload=True,
        valkey_only=True,
    ),
    Rule(
        "anti-affinity",
        "A primary and its replicas must run on different nodes.",
        "if they share a node, one node failure takes down every copy of the data",
        "add a Pod anti-affinity or a topology spread constraint with the topologyKey kubernetes.io/hostname",
        spec_remedy="set {scheduling.node.spread.shard}",
        check=redundancy.anti_affinity,
        parameters={"strength": _STRENGTH},
    ),
    Rule(
        "zone-spread",
        "A primary and its replicas must be spread across zones.",
        "if they share a zone, one zone outage takes down every copy of the data and the majority needed for failover",
        "add a topology spread constraint with the topologyKey topology.kubernetes.io/zone",
        spec_remedy="set {scheduling.zone.spread.shard}, and allow more than one zone",
        check=redundancy.zone_spread,
        parameters={"strength": _STRENGTH},
    ),
    Rule(
        "primary-spread",
        "The primaries of a ValkeyCluster must be spread across nodes or zones.",
        "only primaries vote in a failover, so losing a node or zone with most of them leaves no majority",
        spec_remedy="set {scheduling.zone.spread.primaries} or {scheduling.node.spread.primaries}",
        stack_check=redundancy.primary_spread,
        valkey_only=True,
        parameters={"strength": _STRENGTH},
    ),
    Rule(
        "disruption-budget",
        "Pods must be covered by a PodDisruptionBudget.",
        "a node drain can otherwise evict the last copy of a shard, or the majority needed for failover",
        "add one PodDisruptionBudget that selects the Pods and sets maxUnavailable: 1",
        spec_remedy="set {podDisruptionBudget.mode: Cluster}",
        stack_check=redundancy.disruption_budget,
        parameters={
            "maxUnavailable": _integer(1, 1, "The maximum number of an instance's Pods evicted together."),
            "perShard": _flag(
                default=False,
                description="Apply the maximum to each budget instead of the whole instance, which permits "
                "`podDisruptionBudget.mode: Shard`.",
            ),
        },
    ),
    Rule(
        "tls",
        "Servers must accept only TLS connections.",
        "without TLS, passwords and data cross the network in plaintext",
        "set `tls-port`, the certificate files and `port 0`",
        spec_remedy="set {networking.tls}",
        stack_check=access.tls,
        valkey_only=True,
    ),
    Rule(
        "tls-secret-not-shared",
        "Each instance must have its own TLS certificate.",
        "a private key that leaks from one instance lets an attacker impersonate the servers of the others",
        "give each instance its own TLS Secret",
        spec_remedy="give each instance its own Secret in {networking.tls.certificate}, or set "
        "{networking.tls.certificate.generate}, which creates one certificate per instance",
        stack_check=access.shared_tls_secrets,
        valkey_only=True,
        limitations="instances in other stacks, and Secrets that have different names but the same key",
    ),
    Rule(
        "default-user-closed",
        "Servers must require a password.",
        "any client that can reach an open server can read, change and delete all of its data",
        "provide the server's password from a Secret, and remove `nopass` from its ACL users",
        spec_remedy="remove `nopass` from {users}",
        check=users.open_users,
        stack_check=users.missing_password,
        limitations="the content of Secrets. Any Secret counts as a password unless its name suggests a certificate",
        includes_related=True,
    ),
    Rule(
        "application-users",
        "Application users must have a password, and no commands beyond those of the built-in `default` user.",
        "the other commands reveal credentials or other users' data, disconnect clients, or control the server. "
        "Categories such as `@connection` and `@write` include some of them",
        spec_remedy="in {users}, give each user a password instead of `nopass`, add `@admin` and `migrate` to "
        "`commands.deny`, and do not allow them again in `permissions`. If the user needs a command, add "
        "it to `allowed` in the profile",
        check=permissions.privileged_users,
        parameters={
            "allowed": _strings(
                [],
                "Further approved commands, each as `<user>:<command>`, such as `monitoring:slowlog|get`. `*` is a "
                "wildcard. A command that the pack does not know, such as a module's, needs an entry unless the user "
                "denies `@admin` after it.",
            ),
            "standbyUsers": _strings(
                ["standby"], "The names of the users that may run PSYNC and REPLCONF, for a standby."
            ),
        },
        valkey_only=True,
        limitations="users of servers that the Valkey components did not create, and CONFIG GET, which "
        "`no-config-get` reports",
    ),
    Rule(
        "no-config-get",
        "Application users must not be able to run CONFIG GET.",
        "the command returns the replication password, with which a client can copy all data, whatever its own keys",
        spec_remedy="in {users}, deny `config|get`. For Spring Session, set `notify-keyspace-events` under {config}, "
        "and `spring.session.redis.configure-action=none` in the application",
        check=permissions.config_readers,
        valkey_only=True,
        limitations="users of servers that the Valkey components did not create",
    ),
    Rule(
        "no-plain-password",
        "Passwords must not appear in plain text.",
        "stack configs, ConfigMaps, command lines and environment variables are widely readable, and end up in "
        "version history and logs",
        "move the password to a Secret (`auth.passwordSecret` in a stack config), or use `pulumi config set "
        "--secret`. Then rotate the password, because it has been exposed",
        check=passwords.plain_password,
        limitations="passwords that a script assembles or pipes to a client, and structured config values that also "
        "contain a Pulumi secret",
        includes_related=True,
    ),
    Rule(
        "pod-security",
        "Pods must meet the `restricted` Pod Security Standard.",
        "a compromised server must not give an attacker control of the node",
        "set the field as described in https://kubernetes.io/docs/concepts/security/pod-security-standards/",
        check=pod_security.restricted,
        parameters={"readOnlyRoot": _flag(default=True, description="Also require a read-only root filesystem.")},
    ),
    Rule(
        "approved-patches",
        "Patches and exporter arguments must be known to be harmless, or be approved in the profile.",
        "a mount, a variable or an argument can give a container the agent's token or a password, or change the code "
        "that a built-in container runs",
        spec_remedy="remove the change from {containers}, {initContainers} or {exporter.args}, or review it and add "
        "its key to `allowed` in the profile",
        check=patches.unapproved_patches,
        parameters={
            "allowed": _strings(
                [],
                "The keys of approved changes, as a violation prints them, such as `uploader:secret:bucket-key`. `*` "
                "is a wildcard. No entry is needed for a sidecar without Secrets or tokens, the timing of probes, "
                f"`TZ`, or files below {', '.join(f'`{path}`' for path in patches.MOUNT_DIRECTORIES)}. "
                "`checks/patches.py` has the full lists.",
            )
        },
        valkey_only=True,
        limitations="Pods that the Valkey components did not create, what webhooks or Pulumi transforms change, and "
        "what an added container runs. It shares the Pod's network, so restrict its image with `approved-registries`. "
        "The rule also ignores the PVCs that an added container mounts, the name of the exporter's Secret, and "
        "directives in `config`, such as `maxmemory-clients`",
    ),
    Rule(
        "agent-writes-limited",
        "An admission policy must limit what the agents write.",
        "RBAC cannot restrict fields, so a compromised agent could otherwise redirect any Service of the namespace, "
        "read another instance's data, or get other Pods deleted",
        spec_remedy="set {agent.admissionPolicy: true}. If the deployer cannot get the cluster-wide permissions for "
        "that, give each instance its own namespace, and add its workloads to `exempt` in the profile",
        stack_check=access.unlimited_agents,
        valkey_only=True,
    ),
    Rule(
        "network-policy",
        "A NetworkPolicy must restrict ingress, and the cluster bus must not be open to all sources.",
        "the cluster bus has no password, so any peer that reaches it can join the cluster or merge it with another",
        "add an ingress NetworkPolicy that selects the Pods and opens the bus port only to them. The bus port is "
        "`cluster-port`, or the client port plus 10000 (16379 by default). The Valkey components use a port from "
        "20000 to 29999",
        spec_remedy="set {networking.policy.enabled: true}",
        stack_check=network.network_policy,
    ),
    Rule(
        "client-port-restricted",
        "The client ports of servers and Sentinels must not be open to all sources.",
        "any compromised Pod in the Kubernetes cluster can otherwise guess passwords or exhaust the connections",
        "add `from` to the NetworkPolicy's ingress rule",
        spec_remedy="list the applications' namespaces or Pods in {networking.policy.clients}",
        stack_check=network.open_client_ports,
        valkey_only=True,
        limitations="Pods that no NetworkPolicy selects; the `network-policy` rule reports those",
    ),
    Rule(
        "metrics-port-restricted",
        "The metrics ports must not be open to all sources.",
        "they need no password, so any Pod in the Kubernetes cluster can otherwise read the metrics or overload them",
        "add `from` to the NetworkPolicy's ingress rule",
        spec_remedy="list the namespace or Pods of your Prometheus in {networking.policy.scrapers}, or set it to `[]`",
        stack_check=network.open_metrics_ports,
        valkey_only=True,
        limitations="container ports with other names than `metrics` and `agent-metrics`, and Pods that no "
        "NetworkPolicy selects",
    ),
    Rule(
        "exposed-service",
        "Servers exposed outside the Kubernetes cluster must have TLS and a password.",
        "NodePorts and load balancers can be publicly reachable, and scanners find open ports within minutes",
        "enable TLS and a password, keep the load balancer private, or use a ClusterIP Service without externalIPs",
        spec_remedy="enable {networking.tls} and a password, keep the load balancer private with "
        "{networking.access.sourceRanges} or its annotations, or remove {networking.access.type}",
        stack_check=access.exposed_service,
        valkey_only=True,
        limitations="internal load balancers. A load balancer counts as internal if its annotations mark it so, or if "
        "loadBalancerSourceRanges has only private addresses, even if it has node ports",
    ),
    Rule(
        "persistence-retained",
        "Data must be stored on persistent volumes that are retained.",
        "in-memory data is lost with the last Pod, and a volume that is deleted with its PVC cannot be recovered",
        "store the data on a volume that is retained",
        spec_remedy="set {persistence.size} and {persistence.reclaimPolicy: Retain}, or add the instance to `exempt` "
        "in the profile",
        check=data.retained,
        stack_check=data.persistence_disabled,
        includes_related=True,
        parameters={"required": _flag(default=True, description="Require volumes. If false, allow in-memory servers.")},
    ),
    Rule(
        "backup-scheduled",
        "Every instance must have a scheduled backup.",
        "replicas and volumes do not protect against a mistaken FLUSHALL, a faulty application or a deleted namespace",
        spec_remedy="set {backup.schedule} and {backup.destination}. If the data can be rebuilt, as in a cache, add "
        "the instance's workloads to `exempt` in the profile",
        stack_check=data.unscheduled_backups,
        valkey_only=True,
        limitations="servers that the Valkey components did not create, and whether the backups succeed; the alert "
        "ValkeyBackupTooOld covers that",
    ),
    Rule(
        "approved-storage-classes",
        "Volumes must use an approved StorageClass.",
        "an unreviewed StorageClass may be slow, or may lack backups or volume expansion",
        "set `storageClassName` to an approved class",
        spec_remedy="set {persistence.storageClassName} to an approved class, or add this class to `classes` in the "
        "profile",
        check=data.storage_classes,
        includes_related=True,
        parameters={"classes": _strings([], "The names of the approved classes. An empty list allows any class.")},
    ),
    Rule(
        "protected",
        "Resources that hold data must be protected from deletion.",
        "a mistyped or renamed key can otherwise delete the data on the next `pulumi up`",
        "set ResourceOptions(protect=True)",
        spec_remedy="set {protect: true}",
        check=data.protected,
        includes_related=True,
        parameters={
            "kinds": _strings(
                ["StatefulSet", "PersistentVolumeClaim"],
                "The kinds of objects that must be protected. `StatefulSet` includes the Deployments that replace it "
                "under `workloadType: Deployment`.",
                one_of=_PROTECTABLE,
            )
        },
    ),
    Rule(
        "data-kept",
        "Resources that hold data must not be deleted or replaced, and a destroy must keep retained data.",
        "replacing a StatefulSet restarts all of its Pods together, and deleting a StatefulSet, a PVC or their "
        "namespace can lose the data",
        "revert the change. If it is intended, add the resource to `allowed` in the profile for this update only",
        stack_check=data.endangered,
        reports_each_workload=True,
        needs_previous_state=True,
        limitations="replacements of explicitly named objects that no field change causes, such as a new provider or "
        "`replaceOnChanges`; use `protect` for those. With `--target`, the rule also reports removed resources that "
        "the update would leave in place. It sees `retainOnDelete` on a Namespace only after the update that sets it",
        parameters={
            "allowed": _strings([], "The names of resources that may be deleted or replaced. `*` is a wildcard.")
        },
    ),
    Rule(
        "slots-moved",
        "One update must not migrate too many slots.",
        "slot migration uses memory and bandwidth, and increases latency for clients",
        "change the layout in smaller steps, or raise `maxSlots` in the profile for this update only",
        check=data.slots_moved,
        needs_previous_state=True,
        parameters={"maxSlots": _integer(8192, 0, "The maximum number of slots migrated per update, out of 16384.")},
        valkey_only=True,
    ),
    Rule(
        "required-labels",
        "Objects must have the required labels.",
        "on-call engineers and tools use labels to identify an object and its owner",
        "add the labels to the object's metadata.labels",
        spec_remedy="add the labels to {labels}",
        check=resources.required_labels,
        parameters={
            "labels": _strings(
                [f"app.kubernetes.io/{label}" for label in ("name", "instance", "managed-by")],
                "The label keys that every object must have.",
            )
        },
    ),
)

BY_NAME = {rule.name: rule for rule in RULES}
