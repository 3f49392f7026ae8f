"""Names of an instance's Kubernetes objects, and the checks that keep those of two instances distinct.

The names that the agents and the providers also need are in `valkeyctl.kube.labels`. The Service that clients connect
to, the PodDisruptionBudget, the NetworkPolicy, the PodMonitor and the PrometheusRule have the instance's own name.
Names are plain strings, never outputs, because Pulumi replaces a resource whose name is unknown.
"""

import re
from collections.abc import Iterator, Mapping
from itertools import combinations

from valkeyctl.dataplane.auth.acl import DEFAULT
from valkeyctl.dataplane.model import MAX_SHARDS
from valkeyctl.kube.labels import (
    CLUSTER,
    agent_name,
    backup_name,
    bootstrap_name,
    config_name,
    connection_secret_name,
    desired_state_name,
    generated_ca_name,
    generated_certificate_name,
    job_status_name,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    secret_name,
    sentinel_set_name,
    status_name,
    system_secret_name,
    verify_name,
    workload_name,
)

#: The StatefulSet controller labels Pods with `<statefulset>-<10-character hash>`, and a label value has at most 63
#: characters.
MAX_WORKLOAD_NAME = 52
#: Leaves room for the highest shard number, so that any cluster can scale out to `MAX_SHARDS`.
MAX_INSTANCE_NAME = MAX_WORKLOAD_NAME - len(f"-s{MAX_SHARDS - 1}")

#: Maximum length of the name of an owner of Sentinels. Leaves room for the suffix `-sentinel`.
MAX_SENTINEL_OWNER = MAX_WORKLOAD_NAME - len(sentinel_set_name(""))

#: The CronJob controller appends 11 characters to name a Job, whose name is a label value.
MAX_CRON_JOB_NAME = 52

#: The prefix of the name of each Pod's PVC.
CLAIM_PREFIX = "data-"

# RFC 1035, which is stricter than RFC 1123: a Service name starts with a letter.
_LABEL = re.compile(r"[a-z]([a-z0-9-]*[a-z0-9])?")
_NAMESPACE = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
_SUBDOMAIN = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*")

#: Syntax of the name part of a label or taint key, and of a label or taint value.
_QUALIFIED = re.compile(r"[A-Za-z0-9]([-\w.]*[A-Za-z0-9])?", re.ASCII)


def headless_name(instance: str) -> str:
    """Return the name of the headless Service that gives each Pod its DNS name."""
    return f"{instance}-headless"


def dashboard_name(instance: str) -> str:
    """Return the name of the ConfigMap with the Grafana dashboard."""
    return f"{instance}-dashboard"


def claim_name(workload: str, ordinal: int) -> str:
    """Return the name of a Pod's PVC: `<claim template>-<Pod>`, as the StatefulSet controller expects."""
    return f"{CLAIM_PREFIX}{workload}-{ordinal}"


def user_connection_secret_name(instance: str, user: str) -> str:
    """Return the name of a user's connection Secret. User names may have characters that object names cannot."""
    name = connection_secret_name(instance)
    return name if user == DEFAULT else "-".join((name, *re.findall("[a-z0-9]+", user.lower())))


def certificate_name(owner: str) -> str:
    """Return the name of the cert-manager Certificate of an instance or a set of Sentinels, and of its Secret."""
    return f"{owner}-cert"


def instance_name_problem(name: str) -> str:
    """Return why `name` is not a valid instance name, or "" if it is valid."""
    if len(name) > MAX_INSTANCE_NAME:
        return (
            f"an instance name must have at most {MAX_INSTANCE_NAME} characters, but has {len(name)} "
            f"(StatefulSet names, <instance>-s<n>, are limited to {MAX_WORKLOAD_NAME})"
        )
    if not _LABEL.fullmatch(name):
        return (
            "an instance name must be a DNS label: lowercase letters, digits and hyphens, starting with a letter and "
            "not ending with a hyphen"
        )
    return ""


def sentinel_name_problem(name: str) -> str:
    """Return why `name` is not valid for the owner of a set of Sentinels, or "" if it is valid."""
    if len(name) > MAX_SENTINEL_OWNER:
        return (
            f"the name of an owner of Sentinels must have at most {MAX_SENTINEL_OWNER} characters, but has {len(name)} "
            f"(the StatefulSet name, <name>-sentinel, is limited to {MAX_WORKLOAD_NAME})"
        )
    return instance_name_problem(name)


def cron_job_name_problem(name: str) -> str:
    """Return why the CronJob `name`, which starts with the instance's name, is not valid, or "" if it is valid."""
    if len(name) > MAX_CRON_JOB_NAME:
        return (
            f"requires a shorter instance name: the name of CronJob {name} has {len(name)} characters, and "
            f"Kubernetes allows {MAX_CRON_JOB_NAME}"
        )
    return ""


def namespace_problem(name: str) -> str:
    """Return why `name` is not a valid namespace name, or "" if it is valid."""
    if len(name) > 63 or not _NAMESPACE.fullmatch(name):
        return "a namespace name must be a DNS label: at most 63 lowercase letters, digits and hyphens"
    return ""


def object_name_problem(name: str) -> str:
    """Return why `name` is not a DNS subdomain name, as a Secret or StorageClass requires, or "" if it is one."""
    if len(name) > 253 or not _SUBDOMAIN.fullmatch(name):
        return (
            "must be a DNS subdomain name: at most 253 lowercase letters, digits, hyphens and dots, starting and "
            "ending with a letter or digit"
        )
    return ""


def label_key_problem(key: str) -> str:
    """Return why `key` is not a valid label or taint key, or "" if it is valid."""
    prefix, slash, name = key.rpartition("/")
    if len(name) > 63 or not _QUALIFIED.fullmatch(name) or (slash and object_name_problem(prefix)):
        return "must be a label key, such as disk or example.com/disk, with at most 63 characters after the slash"
    return ""


def annotation_key_problem(key: str) -> str:
    """Return why `key` is not a valid annotation key, or "". Unlike a label's, its prefix may have capitals."""
    if label_key_problem(key.lower()):
        return "must be an annotation key, such as example.com/owner, with at most 63 characters after the slash"
    return ""


def label_value_problem(value: str) -> str:
    """Return why `value` is not a valid label or taint value, or "" if it is valid. An empty value is valid."""
    if value and (len(value) > 63 or not _QUALIFIED.fullmatch(value)):
        return (
            "must be a label value: at most 63 letters, digits, hyphens, dots and underscores, starting and ending "
            "with a letter or digit"
        )
    return ""


def _reserved_names(instance: str, architecture: str) -> Iterator[str]:
    """Yield every object name that the instance has or can have later, except those of Pods and PVCs.

    The Sentinel name is reserved for every replication group, because `replica` can change to `failover` in place.
    """
    secrets = (secret_name, system_secret_name, connection_secret_name, certificate_name)
    certificates = (generated_ca_name, generated_certificate_name)
    others = (headless_name, config_name, agent_name, status_name, desired_state_name, dashboard_name)
    jobs = (backup_name, job_status_name, verify_name, bootstrap_name)
    group = (primary_service_name, replicas_service_name, primary_lease_name, sentinel_set_name)
    is_cluster = architecture == CLUSTER
    yield instance
    yield from (name(instance) for name in (*secrets, *certificates, *jobs, *others))
    if not is_cluster:
        yield from (name(instance) for name in group)
    yield from (workload_name(instance, shard) for shard in range(MAX_SHARDS if is_cluster else 1))


def collisions(instances: Mapping[str, str]) -> Iterator[tuple[str, str, str]]:
    """Yield `(instance, other instance, object name)` for each pair of instances whose object names can collide.

    `instances` maps the name of each instance in one namespace to its topology. Names are compared regardless of kind:
    objects of two instances with the same name would be misleading even where Kubernetes allows them.
    """
    owned = {name: frozenset(_reserved_names(name, architecture)) for name, architecture in sorted(instances.items())}
    for first, second in combinations(owned, 2):
        if shared := owned[first] & owned[second]:
            yield first, second, min(shared)
