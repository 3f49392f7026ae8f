"""The results of `Preflight` for a platform's admission control, and their effect on the program's objects."""

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.components.input_values import bucket
from tests.unit.components.recording import Engine, Program, declare, declare_once
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.operations.changes import change
from tests.unit.operations.preflight.inputs import storage_inputs
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.operations.check.mutations import find_mutations
from valkeyctl.operations.check.pod_templates import check_restricted_endpoints
from valkeyctl.operations.inputs.change import parse_preflight

Mutate = Callable[[Object], None]


def pod_spec(workload: Object) -> Object:
    return workload["spec"].get("jobTemplate", workload)["spec"]["template"]["spec"]


def raise_requests(pod: Object) -> None:
    pod["terminationGracePeriodSeconds"] = 25
    pod["containers"][0]["resources"]["requests"] |= {"cpu": "250m", "ephemeral-storage": "1Gi"}


def prefix_image(pod: Object) -> None:
    pod["containers"][0]["image"] = f"mirror.example/{pod['containers'][0]['image']}"


class Cluster:
    """An API server that applies `mutate` to the Pod spec of each workload, or responds with `status`."""

    def __init__(self, fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
        self.mutate: Mutate = raise_requests
        self.status, self.is_openshift, self.is_allowed = 201, False, True
        self.kinds: set[str] = set()
        self._inputs = storage_inputs(fake, 1)
        monkeypatch.setattr(fake, "serve", self._serve)

    def _serve(self, _method: str, target: str, body: Any) -> tuple[int, Object]:
        if target == "/apis/security.openshift.io":
            return 200 if self.is_openshift else 404, {}
        if target.endswith("/selfsubjectaccessreviews"):
            return 201, {"status": {"allowed": self.is_allowed}}
        assert target.endswith(f"/{body['kind'].lower()}s?dryRun=All")
        self.kinds.add(body["kind"])
        self.mutate(pod_spec(body))
        return self.status, body

    def inputs(self, program: Program) -> Object:
        own = program["Preflight sessions"].inputs
        return self._inputs | {
            key: own.get(key) for key in ("pod_templates", "job_templates", "objects", "architecture")
        }


@pytest.fixture
def cluster(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return Cluster(fake, monkeypatch)


@pytest.mark.parametrize(
    ("architecture", "spec", "kinds"),
    [
        ("failover", {"backup": bucket()}, {"StatefulSet", "CronJob"}),
        ("cluster", {}, {"StatefulSet"}),
        ("cluster", {"workloadType": "Deployment", "replicas": 0}, {"Deployment"}),
    ],
)
def test_every_workload_declares_the_admitted_values(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, architecture: str, spec: Object, kinds: set[str]
) -> None:
    before = declare(architecture, **spec)
    monkeypatch.setattr(Engine, "preflight", {"mutations": find_mutations(change({}, cluster.inputs(before)))})
    assert cluster.kinds == kinds
    workloads = [one for one in declare(architecture, **spec) if one.kind in kinds]
    assert len(workloads) >= 3
    for workload in workloads:
        expected = before[workload.label].inputs
        raise_requests(pod_spec(expected))
        del pod_spec(expected)["containers"][0]["resources"]["requests"]["ephemeral-storage"]
        assert workload.inputs == expected
        assert workload.property_dependencies == set()


def test_outdated_mutation_does_not_override_the_spec(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Engine, "preflight", {"mutations": find_mutations(change({}, cluster.inputs(declare_once())))})
    changed = declare(resources={"requests": {"cpu": "2"}, "limits": {"memory": "1Gi"}})
    assert pod_spec(changed["StatefulSet sessions-s0"].inputs)["containers"][0]["resources"]["requests"] == {"cpu": "2"}


@pytest.mark.parametrize(
    "mutate",
    [lambda pod: pod["containers"][0]["resources"]["requests"].update(cpu="0.1"), prefix_image],
    ids=["another notation", "not idempotent"],
)
def test_other_changes_are_not_adopted(cluster: Cluster, mutate: Mutate) -> None:
    cluster.mutate = mutate
    assert find_mutations(change({}, cluster.inputs(declare_once()))) == {}


def add_and_normalize(pod: Object) -> None:
    pod["containers"].append({"name": "injected"})
    pod["containers"][0]["imagePullPolicy"] = "Always"
    pod["containers"][0]["resources"]["requests"]["cpu"] = "0.1"
    del pod["enableServiceLinks"]


@pytest.mark.parametrize(
    ("mutate", "field"),
    [
        (lambda pod: pod["securityContext"].update(runAsUser=1), "securityContext.runAsUser"),
        (lambda pod: pod["containers"][0]["command"].insert(0, "wrap"), "containers[name=server].command"),
        (lambda pod: pod["initContainers"].insert(0, {"name": "first"}), "initContainers"),
        (prefix_image, "containers[name=server].image"),
        (raise_requests, None),
        (add_and_normalize, None),
    ],
)
def test_overwritten_field_is_named_unless_it_is_accepted(cluster: Cluster, mutate: Mutate, field: str | None) -> None:
    cluster.mutate, engine = mutate, Mock()
    find_mutations(change({}, cluster.inputs(declare_once()), engine))
    named = [call.args[0].split()[2] for call in engine.warn.call_args_list]
    assert named == ([f"spec.template.spec.{field}"] if field else [])


def test_failed_dry_run_keeps_the_previous_result(cluster: Cluster) -> None:
    inputs = cluster.inputs(declare_once())
    previous = find_mutations(change({}, inputs))
    assert previous["sessions-s0/server/requests/cpu=100m"] == "250m"
    cluster.status = 500
    assert find_mutations(change({"mutations": previous}, inputs)) == previous


def test_only_a_replication_group_on_openshift_needs_the_restricted_permission(cluster: Cluster) -> None:
    group = cluster.inputs(declare_once("replica"))
    cluster.is_allowed = False
    assert not check_restricted_endpoints(parse_preflight(group))
    cluster.is_openshift = True
    assert not check_restricted_endpoints(parse_preflight(cluster.inputs(declare_once("cluster"))))
    with pytest.raises(ChangeRefusedError, match="endpointslices/restricted"):
        check_restricted_endpoints(parse_preflight(group))
    cluster.is_allowed = True
    assert check_restricted_endpoints(parse_preflight(group))


@pytest.mark.parametrize("is_needed", [True, None])
def test_agents_get_the_restricted_permission_only_if_needed(
    monkeypatch: pytest.MonkeyPatch, *, is_needed: bool | None
) -> None:
    monkeypatch.setattr(Engine, "preflight", {"restricted_endpoints": is_needed})
    assert ("endpointslices/restricted" in json.dumps(declare()["Role sessions-agent"].inputs)) == bool(is_needed)
