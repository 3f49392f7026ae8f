"""Which foreign fields have an effect, and the patch with which a dry run removes them."""

from unittest.mock import Mock

from valkeyctl.kube.api.errors import ApiInvalidError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.field_paths import field_path, removal_patch
from valkeyctl.kube.managed_fields import ManualChange
from valkeyctl.kube.revert_dry_run import effective_changes

SERVER = (*field_path("spec", "containers"), 'k:{"name":"server"}')
IMAGE, POLICY = ((*SERVER, f"f:{name}") for name in ("image", "imagePullPolicy"))
VARIABLES = [(*SERVER, "f:env", f'k:{{"name":"{name}"}}') for name in "AB"]
HOST_NETWORK = field_path("spec", "hostNetwork")


def pod(**server: object) -> Object:
    container = {"name": "server", "image": "edited", "imagePullPolicy": "IfNotPresent", **server}
    return {"metadata": {}, "spec": {"hostNetwork": True, "containers": [{"name": "agent"}, container]}}


def test_patch_removes_fields_and_list_items() -> None:
    item = pod(env=[{"name": name} for name in "ABC"])
    patch = removal_patch(item, [*VARIABLES, HOST_NETWORK, field_path("spec", "absent", "field")])
    assert patch == {"spec": {"hostNetwork": None, "containers": pod(env=[{"name": "C"}])["spec"]["containers"]}}


def test_defaults_are_not_listed_beside_a_required_field() -> None:
    item = pod(env=[{"name": "A"}])

    def dry_run(path: str, patch: Object) -> Object:
        assert path.endswith("?dryRun=All")
        spec = item["spec"] | patch["spec"]
        if "image" not in spec["containers"][1]:
            raise ApiInvalidError("image: Required value")
        spec["containers"][1].setdefault("imagePullPolicy", "IfNotPresent")
        return {"spec": spec}

    api = Mock(find=Mock(return_value=item), merge=dry_run)
    changes = [ManualChange(path, "scheduler") for path in (POLICY, IMAGE, VARIABLES[0], HOST_NETWORK)]
    assert effective_changes(api, "/pod", changes) == changes[1:]
    assert effective_changes(api, "/pod", changes[:1]) == []


def test_untouched_object_needs_no_request() -> None:
    api = Mock()
    assert effective_changes(api, "/pod", []) == []
    assert api.mock_calls == []
