"""Which fields count as manual changes, and how they are passed to Pulumi."""

import pytest

from tests.unit.kube.managed_objects import PULUMI, copy_by, entry, managed
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.field_paths import union
from valkeyctl.kube.labels import IGNORED_ANNOTATION, INSTANCE_LABEL
from valkeyctl.kube.managed_fields import (
    co_owners,
    comparable_changes,
    manual_changes,
    recreators,
    with_changes_released,
)

PORT = 'k:{"port":6379,"protocol":"TCP"}'
OTHER_PORT = 'k:{"port":80,"protocol":"TCP"}'
MANAGER_ANNOTATION = "pulumi.com/patchFieldManager"
SERVER = 'k:{"name":"server"}'
LABEL: Object = {"f:metadata": {"f:labels": {"f:team": {}}}}
SELECTOR: Object = {"f:spec": {"f:selector": {}}}
RESTART: Object = {"f:spec": {"f:template": {"f:metadata": {"f:annotations": {"f:restartedAt": {}}}}}}


def in_server(fields: Object) -> Object:
    return {"f:template": {"f:spec": {"f:containers": {SERVER: fields}}}}


def annotate(item: Object, key: str, value: str, manager: str, operation: str) -> None:
    item["metadata"]["annotations"][key] = value
    fields: Object = {"f:metadata": {"f:annotations": {f"f:{key}": {}}}}
    item["metadata"]["managedFields"].append(entry(manager, fields, operation))


DECLARED = entry(
    PULUMI,
    {
        "f:data": {"f:valkey.conf": {}},
        "f:spec": {"f:type": {}, "f:ports": {PORT: {".": {}, "f:port": {}}}, **in_server({".": {}, "f:image": {}})},
    },
    "Apply",
)
VARIABLE: Object = {"f:spec": in_server({"f:env": {".": {}, 'k:{"name":"A"}': {".": {}, "f:value": {}}}})}


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        (SELECTOR, "spec.selector"),
        ({"f:rules": {}}, "rules"),
        ({"f:data": {"f:extra.conf": {}}}, 'data["extra.conf"]'),
        ({"f:spec": {"f:ports": {OTHER_PORT: {".": {}, "f:nodePort": {}}}}}, "spec.ports[port=80,protocol=TCP]"),
        (VARIABLE, "spec.template.spec.containers[name=server].env"),
        (RESTART, "spec.template.metadata"),
        ({"f:spec": {"f:externalIPs": {}}}, "spec.externalIPs"),
    ],
)
def test_foreign_field_is_named_with_its_manager(fields: Object, expected: str) -> None:
    item = managed(DECLARED, entry("kubectl-edit", fields | LABEL))
    assert [str(change) for change in manual_changes(item)] == [f"{expected} (by kubectl-edit)"]


@pytest.mark.parametrize(
    "other",
    [
        entry("kubectl-label", LABEL),
        entry("lb", {"f:metadata": {"f:finalizers": {".": {}, 'v:"lb"': {}}}}),
        entry("lb", {"f:spec": {"f:loadBalancerIP": {}, "f:ports": {PORT: {"f:nodePort": {}}}}}),
        entry("reloader", RESTART),
        entry("kubectl-patch", {"f:imagePullSecrets": {}, "f:secrets": {}}),
        entry("kubectl", SELECTOR) | {"subresource": "scale"},
        entry("argocd", {"f:spec": {"f:type": {}}}, "Apply"),
        entry("valkeyctl", SELECTOR),
        entry("valkeyctl-volumes", SELECTOR, "Apply"),
        entry("pulumi-kubernetes-former", SELECTOR, "Apply"),
    ],
    ids=lambda other: other["manager"],
)
def test_rightful_field_is_no_change(other: Object) -> None:
    assert manual_changes(managed(DECLARED, other)) == []


def test_object_that_pulumi_does_not_write_has_no_changes() -> None:
    assert manual_changes({"metadata": {"managedFields": [entry("kubectl-edit", SELECTOR)]}}) == []


@pytest.mark.parametrize(
    ("path", "fields", "is_ignored"),
    [
        ("spec", SELECTOR, True),
        ("spec.selector", SELECTOR, True),
        ('spec.selector["a.b/c"]', SELECTOR, True),
        ("spec.type", SELECTOR, False),
        ('data["extra.conf"]', {"f:data": {"f:extra.conf": {}}}, True),
        ('data["extra.conf"]', {"f:data": {"f:other.conf": {}}}, False),
        ("spec.template.spec.containers[0].env", VARIABLE, True),
        ("spec.template.spec.containers[*].resources", VARIABLE, False),
    ],
)
def test_ignored_field_is_no_change(path: str, fields: Object, *, is_ignored: bool) -> None:
    item = managed(DECLARED, entry("kubectl-edit", fields))
    assert (manual_changes(item, [path]) == []) is is_ignored
    annotate(item, IGNORED_ANNOTATION, f"other {path}", PULUMI, "Apply")
    assert (manual_changes(item) == []) is is_ignored


@pytest.mark.parametrize(("key", "value"), [(IGNORED_ANNOTATION, "spec"), (MANAGER_ANNOTATION, "kubectl-edit")])
def test_annotation_that_was_added_by_hand_hides_nothing(key: str, value: str) -> None:
    item = managed(DECLARED, entry("kubectl-edit", SELECTOR))
    annotate(item, key, value, "kubectl-edit", "Update")
    assert [change.field for change in manual_changes(item)] == ["spec.selector"]


def test_program_can_name_its_field_manager() -> None:
    item = managed(entry("team", SELECTOR, "Apply"))
    annotate(item, MANAGER_ANNOTATION, "team", "team", "Apply")
    assert manual_changes(item) == []


def test_only_a_load_balancer_gets_external_addresses_from_a_controller() -> None:
    addresses = entry("other", {"f:spec": {"f:externalIPs": {}}})
    status = entry("other", {"f:status": {"f:loadBalancer": {"f:ingress": {}}}}) | {"subresource": "status"}
    assert [change.field for change in manual_changes(managed(DECLARED, addresses))] == ["spec.externalIPs"]
    assert manual_changes(managed(DECLARED, addresses, status)) == []


@pytest.mark.parametrize("entries", [[], [entry("before-first-apply", {"f:data": {}})]], ids=["cleared", "reassigned"])
def test_records_of_the_backup_jobs_are_never_reverted(entries: list[Object]) -> None:
    item = managed(*entries)
    item["metadata"] |= {"name": "cache-backup-status", "labels": {INSTANCE_LABEL: "cache"}}
    assert manual_changes(item) == []


def test_cleared_field_managers_are_a_change() -> None:
    assert [change.field for change in manual_changes(managed())] == ["metadata.managedFields"]


def test_only_the_changed_fields_pass_to_pulumi() -> None:
    address: Object = {"f:spec": {"f:loadBalancerIP": {}}}
    item = managed(
        DECLARED,
        entry("kubectl-edit", SELECTOR | LABEL),
        entry("lb", address | {"f:rules": {}}, "Apply"),
    )
    released = with_changes_released(item)
    assert released == [
        DECLARED,
        entry("pulumi-kubernetes", SELECTOR | {"f:rules": {}}),
        entry("kept-kubectl-edit", LABEL),
        entry("lb", address, "Apply"),
    ]
    # If the update is killed now, the next one finds the same fields.
    assert [change.field for change in manual_changes(managed(*released))] == ["spec.selector", "rules"]
    assert with_changes_released(managed(*released)) == released


def test_co_owned_fields_pass_to_pulumi_and_a_controllers_own_stay() -> None:
    shared: Object = {"f:spec": in_server({".": {}, "f:image": {}})}
    both = {"f:spec": {"f:template": shared["f:spec"]["f:template"] | RESTART["f:spec"]["f:template"]}}
    item = managed(DECLARED, entry("scheduler", both, "Apply"))
    assert (manual_changes(item), co_owners(item)) == ([], ["scheduler"])
    assert with_changes_released(item) == [
        DECLARED,
        entry("pulumi-kubernetes", shared),
        entry("scheduler", RESTART, "Apply"),
    ]


def test_manager_of_only_a_common_parent_is_no_co_owner() -> None:
    assert co_owners(managed(DECLARED, entry("other", {"f:spec": in_server({".": {}, "f:env": {}})}))) == []


@pytest.mark.parametrize("operation", ["Update", "Apply"])
def test_recreated_object_shows_only_the_changes_of_other_managers(operation: str) -> None:
    restored = copy_by("backup", DECLARED["fieldsV1"], operation)
    item = managed(restored, entry("kubectl-edit", SELECTOR))
    assert recreators(item) == ["backup"]
    assert [str(change) for change in comparable_changes(item)] == ["spec.selector (by kubectl-edit)"]
    assert recreators(managed(DECLARED, restored)) == []


def test_recreated_object_passes_the_annotations_of_its_spec_to_pulumi() -> None:
    def annotations(*keys: str) -> Object:
        return {"f:spec": {"f:template": {"f:metadata": {"f:annotations": {f"f:{key}": {} for key in keys}}}}}

    item = managed(copy_by("backup", annotations("team", "restartedAt")))
    assert with_changes_released(item, declared=annotations("team")) == [
        entry("pulumi-kubernetes", annotations("team")),
        copy_by("backup", annotations("restartedAt")),
    ]


def test_recreated_object_keeps_the_ignored_part_of_a_container() -> None:
    ignored = ["spec.template.spec.containers[0].env"]
    declared: Object = {"f:spec": in_server({".": {}, "f:image": {}})}
    later = entry("reloader", {"f:spec": in_server({"f:env": {'k:{"name":"B"}': {}}})})
    item = managed(copy_by("backup", union(declared, VARIABLE)), later)
    assert comparable_changes(item, ignored) == []
    assert with_changes_released(item, ignored) == [
        entry("pulumi-kubernetes", declared),
        copy_by("backup", VARIABLE),
        later,
    ]
