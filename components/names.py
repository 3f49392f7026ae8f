"""Names of an instance's Kubernetes objects, and the checks that keep those of two instances distinct."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import combinations

from valkeyctl.dataplane.model import MAX_SHARDS
from valkeyctl.kube.labels import (
    CLUSTER,
    config_name,
    declared_name,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    secret_name,
    sentinel_set_name,
    status_name,
    workload_name,
)

#: The controller labels Pods with `<statefulset>-<10 characters of a hash>`, and a label has at most 63 characters.
MAX_WORKLOAD_NAME = 52
#: Room for the largest shard number, so that an instance can grow to the most shards that a cluster may have.
MAX_INSTANCE_NAME = MAX_WORKLOAD_NAME - len(f"-s{MAX_SHARDS - 1}")

#: The same for `<name>-sentinel`.
MAX_SENTINEL_OWNER = MAX_WORKLOAD_NAME - len(sentinel_set_name(""))

# RFC 1035, which is stricter than RFC 1123: a Service's name starts with a letter.
_LABEL = re.compile(r"[a-z]([a-z0-9-]*[a-z0-9])?")
_NAMESPACE = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
_SUBDOMAIN = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*")

#: What labels and taints are called, and their values.
_QUALIFIED = re.compile(r"[A-Za-z0-9]([-\w.]*[A-Za-z0-9])?", re.ASCII)


@dataclass(frozen=True)
class Names:
    """Names of the objects of one instance. Literal text, never an output: a name that is known only later makes
    Pulumi replace what carries it.
    """

    instance: str

    @property
    def service(self) -> str:
        """The Service that clients connect to; the disruption budget and the network policy have the same name."""
        return self.instance

    @property
    def headless(self) -> str:
        """The Service that gives each Pod its DNS name."""
        return f"{self.instance}-headless"

    @property
    def config_map(self) -> str:
        """The ConfigMap with the server's settings and the scripts."""
        return config_name(self.instance)

    @property
    def secret(self) -> str:
        """The Secret with the generated password."""
        return secret_name(self.instance)

    @property
    def status(self) -> str:
        """The ConfigMap that tells the status; the lifecycle writes it."""
        return status_name(self.instance)

    @property
    def declared(self) -> str:
        """The ConfigMap that tells the agents what is declared; the lifecycle writes it."""
        return declared_name(self.instance)

    @property
    def agent(self) -> str:
        """The agents' account, its Role and the binding of the two, and the ConfigMap with the agent's code."""
        return f"{self.instance}-agent"

    def workload(self, shard: int) -> str:
        """The StatefulSet of a shard."""
        return workload_name(self.instance, shard)

    @property
    def primary(self) -> str:
        """The Service of a dataset's primary, and its EndpointSlice; the lifecycle and the agents write that."""
        return primary_service_name(self.instance)

    @property
    def replicas(self) -> str:
        """The same of its replicas."""
        return replicas_service_name(self.instance)

    def claim(self, shard: int, ordinal: int) -> str:
        """The volume claim of a Pod: `<claim template>-<Pod>`, which is where its StatefulSet looks for it."""
        return f"data-{self.workload(shard)}-{ordinal}"

    def fixed(self, architecture: str = CLUSTER) -> Iterator[str]:
        """Every name that the instance has or may grow to have, Pods and claims left out (they follow).

        A dataset may come to have Sentinels, since it can be moved to that in place.
        """
        yield from (self.service, self.headless, self.config_map, self.secret, self.agent, self.status, self.declared)
        if architecture == CLUSTER:
            yield from (self.workload(shard) for shard in range(MAX_SHARDS))
        else:
            yield from (self.workload(0), self.primary, self.replicas)
            yield from (primary_lease_name(self.instance), sentinel_set_name(self.instance))


@dataclass(frozen=True)
class SentinelNames:
    """Names of the objects of a set of Sentinels; `name` is whom it belongs to."""

    name: str

    @property
    def everything(self) -> str:
        """The StatefulSet, Service, disruption budget, network policy, ConfigMap and Secret."""
        return sentinel_set_name(self.name)

    def claim(self, ordinal: int) -> str:
        """The volume claim of a Sentinel: `<claim template>-<Pod>`."""
        return f"data-{self.everything}-{ordinal}"


def instance_name_problem(name: str) -> str:
    """Why `name` can't name an instance; "" when it can."""
    if len(name) > MAX_INSTANCE_NAME:
        return (
            f"an instance's name has at most {MAX_INSTANCE_NAME} characters, this one has {len(name)} "
            f"(its StatefulSets are called <instance>-s<n>, with at most {MAX_WORKLOAD_NAME})"
        )
    if not _LABEL.fullmatch(name):
        return "an instance's name is a DNS label: small letters, digits and hyphens, a letter first, no hyphen last"
    return ""


def sentinel_name_problem(name: str) -> str:
    """Why a set of Sentinels can't belong to `name`; "" when it can."""
    if len(name) > MAX_SENTINEL_OWNER:
        return (
            f"who has Sentinels has a name of at most {MAX_SENTINEL_OWNER} characters, this one has {len(name)} "
            f"(their StatefulSet is called <name>-sentinel, with at most {MAX_WORKLOAD_NAME})"
        )
    return instance_name_problem(name)


def namespace_problem(name: str) -> str:
    """Why `name` can't name a namespace; "" when it can."""
    if len(name) > 63 or not _NAMESPACE.fullmatch(name):
        return "a namespace's name is a DNS label: small letters, digits and hyphens, at most 63"
    return ""


def object_name_problem(name: str) -> str:
    """Why `name` can't name a Secret or a StorageClass; "" when it can."""
    if len(name) > 253 or not _SUBDOMAIN.fullmatch(name):
        return "a name has small letters, digits, hyphens and dots, at most 253, a letter or a digit first and last"
    return ""


def label_key_problem(key: str) -> str:
    """Why `key` can't be the key of a label or a taint; "" when it can."""
    prefix, slash, name = key.rpartition("/")
    if len(name) > 63 or not _QUALIFIED.fullmatch(name) or (slash and object_name_problem(prefix)):
        return "a label is written like disk or example.com/disk, with at most 63 characters after the slash"
    return ""


def label_value_problem(value: str) -> str:
    """The same of its value, which may be empty."""
    if value and (len(value) > 63 or not _QUALIFIED.fullmatch(value)):
        return "a value has letters, digits, hyphens, dots and underscores, at most 63, a letter or digit at both ends"
    return ""


def collisions(instances: Mapping[str, str]) -> Iterator[tuple[str, str, str]]:
    """Pairs of instances of one namespace of which both have, or can grow to have, the same name: (one, other, name).

    `instances`: name → architecture. Compared whatever kind the object is: two things of one name that belong to two
    instances would mislead people even where Kubernetes allows them.
    """
    owned = {name: frozenset(Names(name).fixed(architecture)) for name, architecture in sorted(instances.items())}
    for one, other in combinations(owned, 2):
        if shared := owned[one] & owned[other]:
            yield one, other, min(shared)
