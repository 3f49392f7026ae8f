"""What `Preflight` does about a selector that was added to `-rw`, against a fake API server."""

from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.managed_objects import PULUMI, entry, managed
from tests.unit.kube.pod_builders import labels
from tests.unit.operations.changes import change
from tests.unit.providers.instance import NAMESPACE, OWNER, props
from tests.unit.providers.preflight_checks import refusals
from valkeyctl.kube.endpointslices import slice_path
from valkeyctl.kube.labels import MANAGED_LABEL, OWNER_ANNOTATION, ROLE_LABEL, SERVICE_LABEL
from valkeyctl.operations.apply.preparation import sequence
from valkeyctl.operations.steps import added_selector

SERVICE = f"{NAMESPACE}/services/sessions-rw"
ENDPOINTS = f"{NAMESPACE}/endpoints/sessions-rw"
SLICE = slice_path("valkey", "sessions-rw-abcde")
PRIMARY = {ROLE_LABEL: "primary"}


def inputs(fake: FakeApi, *ignored: str) -> Object:
    service = {"apiVersion": "v1", "kind": "Service", "name": "sessions-rw", "ignored": ignored}
    return props(fake, architecture="replica", replicas=1.0, objects=[service])


def put_service(fake: FakeApi, *, has_selector: bool) -> None:
    managers = [entry(PULUMI, {"f:spec": {"f:type": {}}}, "Apply")]
    if has_selector:
        managers.append(entry("kubectl-patch", {"f:spec": {"f:selector": {}}}))
    metadata = managed(*managers)["metadata"] | {"name": "sessions-rw", "labels": labels(0)}
    metadata["annotations"][OWNER_ANNOTATION] = OWNER
    fake.put(SERVICE, {"metadata": metadata, "spec": {"selector": PRIMARY} if has_selector else {}})


def put_endpoints(fake: FakeApi, service: str = "sessions-rw") -> None:
    slice_labels = {SERVICE_LABEL: service, MANAGED_LABEL: "endpointslice-controller.k8s.io"}
    fake.put(SLICE, {"metadata": {"name": "sessions-rw-abcde", "labels": slice_labels}})
    fake.put(ENDPOINTS, {"metadata": {"name": "sessions-rw"}})


@pytest.mark.parametrize("has_selector", [True, False], ids=["selector", "selector removed by hand"])
def test_deployer_that_may_not_delete_endpoints_is_refused(fake: FakeApi, *, has_selector: bool) -> None:
    put_service(fake, has_selector=has_selector)
    put_endpoints(fake)
    assert refusals(inputs(fake), inputs(fake)) == ""

    fake.denied_verbs = {"delete"}
    refused = refusals(inputs(fake), inputs(fake))
    assert "`delete` on `endpoints`" in refused
    assert "endpoints/sessions-rw endpointslice/sessions-rw-abcde" in refused
    assert {SERVICE, ENDPOINTS, SLICE} <= fake.objects.keys()


@pytest.mark.parametrize("has_selector", [True, False], ids=["selector", "selector removed by hand"])
def test_endpoints_are_gone_before_a_scale_in_switches_over(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, *, has_selector: bool
) -> None:
    put_service(fake, has_selector=has_selector)
    put_endpoints(fake)

    def require_own_endpoints(_change: object) -> None:
        assert "selector" not in fake.objects[SERVICE]["spec"]
        assert not {ENDPOINTS, SLICE} & fake.objects.keys()

    scale_in = Mock(side_effect=require_own_endpoints)
    monkeypatch.setattr(sequence, "prepare_scale_in", scale_in)
    sequence.prepare_update(change(inputs(fake), inputs(fake)))
    scale_in.assert_called_once()


def test_selector_that_the_program_starts_to_ignore_is_kept(fake: FakeApi) -> None:
    put_service(fake, has_selector=True)
    put_endpoints(fake)
    fake.denied_verbs = {"delete"}
    news = inputs(fake, "spec.selector")
    assert refusals(inputs(fake), news) == ""
    sequence.prepare_update(change(inputs(fake), news))
    assert fake.objects[SERVICE]["spec"]["selector"] == PRIMARY
    assert {ENDPOINTS, SLICE} <= fake.objects.keys()


def test_instance_without_a_selector_costs_no_request(fake: FakeApi) -> None:
    put_service(fake, has_selector=False)
    put_endpoints(fake, "another-rw")
    unchanged = change(inputs(fake), inputs(fake))
    assert unchanged.found
    fake.seen.clear()
    added_selector.check(unchanged)
    added_selector.remove(unchanged)
    assert fake.seen == []


def test_selector_that_a_transformation_declares_is_kept(fake: FakeApi) -> None:
    put_service(fake, has_selector=False)
    fake.objects[SERVICE]["spec"]["selector"] = PRIMARY
    put_endpoints(fake)
    sequence.prepare_update(change(inputs(fake), inputs(fake)))
    assert fake.objects[SERVICE]["spec"]["selector"] == PRIMARY
    assert {ENDPOINTS, SLICE} <= fake.objects.keys()
