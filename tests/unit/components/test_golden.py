"""The rendered Kubernetes objects match the files in tests/golden/manifests."""

import difflib

import pytest
import yaml

from tests.golden.render import MANIFESTS, render, spec_names, stale_manifests
from valkeyctl.cli.manual_changes import KINDS


@pytest.mark.parametrize("name", spec_names())
def test_rendered_objects_match_the_golden_manifest(name: str) -> None:
    path = MANIFESTS / name
    expected, actual = path.read_text() if path.exists() else "", render(name)
    if actual != expected:
        diff = difflib.unified_diff(expected.splitlines(), actual.splitlines(), str(path), "rendered", lineterm="")
        advice = "If this change is intended, run `make golden` and commit the result."
        pytest.fail("\n".join([f"The objects rendered for {name} have changed.", *diff, advice]), pytrace=False)


def test_every_golden_manifest_has_a_spec() -> None:
    assert stale_manifests() == [], "run `make golden` to delete these files"


@pytest.mark.parametrize("name", spec_names())
def test_status_checks_every_rendered_kind_for_manual_changes(name: str) -> None:
    objects = filter(None, yaml.safe_load_all((MANIFESTS / name).read_text()))
    unchecked = {item["kind"] for item in objects if item["kind"] not in KINDS.get(item["apiVersion"], ())}
    assert unchecked <= {"PersistentVolumeClaim"}
