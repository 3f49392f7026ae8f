"""What a Pod counts toward a ResourceQuota."""

from fractions import Fraction

import pytest

from tests.unit.kube.fake_api import FakeApi, Object
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.pods.quota import QuotaLimit, as_admitted, read_quotas

CPU = QuotaLimit("team", "cpu", "100", Fraction())
TERM: Object = {"podAffinityTerm": {"namespaceSelector": {}}}
CROSS_NAMESPACE = {"affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [TERM]}}}
HIGH = {"priorityClassName": "high"}


def container(name: str, cpu: int, **fields: str) -> Object:
    return {"name": name, "resources": {"limits": {"cpu": str(cpu)}}, **fields}


def priority(operator: str, *values: str) -> Object:
    expression = {"scopeName": "PriorityClass", "operator": operator, "values": values}
    return {"scopeSelector": {"matchExpressions": [expression]}}


@pytest.mark.parametrize(
    ("quota", "selected", "other"),
    [
        (priority("In", "high"), HIGH, {"priorityClassName": "low"}),
        (priority("NotIn", "high"), {}, HIGH),
        (priority("Exists"), HIGH, {}),
        (priority("DoesNotExist"), {}, HIGH),
        ({"scopes": ["BestEffort"]}, {}, {"containers": [container("server", 1)]}),
        ({"scopes": ["NotTerminating", "NotBestEffort"]}, {"containers": [container("server", 1)]}, {}),
        ({"scopes": ["CrossNamespacePodAffinity"]}, CROSS_NAMESPACE, {}),
    ],
)
def test_quota_counts_only_pods_in_scope(
    api: Api, fake: FakeApi, quota: Object, selected: Object, other: Object
) -> None:
    status = {"hard": {"pods": "3"}, "used": {"pods": "1"}}
    fake.put("/api/v1/namespaces/valkey/resourcequotas/team", {"spec": quota, "status": status})
    (limit,) = read_quotas(api, "valkey")
    assert limit.usage_of_pod(selected) == 1
    assert limit.usage_of_pod(other) == 0


@pytest.mark.parametrize(("init_cpu", "total"), [(1, 13), (5, 16)])
def test_init_container_counts_only_if_it_exceeds_the_others(init_cpu: int, total: int) -> None:
    init = [container("agent", 1, restartPolicy="Always"), container("setup", init_cpu)]
    spec = {"initContainers": init, "containers": [container("server", 2)], "overhead": {"cpu": "10"}}
    assert CPU.usage_of_pod(spec) == total


def test_new_pod_gets_what_admission_added_but_not_what_the_spec_removed() -> None:
    previous = {"containers": [container("server", 1), {"name": "agent"}, container("exporter", 1000)]}
    running = [container("server", 1), container("agent", 10), container("exporter", 1000), container("mesh", 100)]
    template = {"containers": [container("server", 2), {"name": "agent"}]}
    spec = as_admitted(template, previous, {"containers": running, **HIGH})
    assert CPU.usage_of_pod(spec) == 112
    assert spec["priorityClassName"] == "high"
