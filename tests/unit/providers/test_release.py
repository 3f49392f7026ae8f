"""Which release may update an instance, and when the instance records a new one."""

import json
import re

import pytest
from click.testing import CliRunner

from tests.releases import commits
from tests.support.package import CHECKOUT
from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.instance import OWNER
from tests.unit.providers.preflight_checks import inputs, refusals
from valkeyctl.cli.main import app
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.records.compatibility import RELEASE, IncompatibleReleaseError, is_newer
from valkeyctl.kube.records.desired_state import KEY, upsert_config_map
from valkeyctl.operations.apply import publication
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.observe import release
from valkeyctl.providers.assignment import PrimaryAssignmentProvider
from valkeyctl.version import VERSION


def record(fake: FakeApi, version: str) -> None:
    data = {KEY: json.dumps({"release": version, "replicas": "in another format"})}
    upsert_config_map(connect(fake.kubeconfig, None), "valkey", "sessions-declared", OWNER, labels={}, data=data)


def test_version_is_printed_and_agrees_with_the_release_in_pods() -> None:
    assert CliRunner().invoke(app, ["--version"]).output == f"valkeyctl {VERSION}\n"
    assert f"\nversion: {VERSION}\n" in (CHECKOUT / "policies" / "PulumiPolicy.yaml").read_text()
    assert VERSION.startswith(f"{RELEASE}."), "update RELEASE; see CONTRIBUTING.md"


def test_releases_are_compared_as_numbers() -> None:
    assert is_newer("0.10", "0.9.3")


@pytest.mark.parametrize(("recorded", "message"), [("99.1.2", "needs valkey-pulumi 99.1"), ("0.6.0", "in one step")])
def test_preflight_refuses_a_newer_or_too_old_release(fake: FakeApi, recorded: str, message: str) -> None:
    record(fake, recorded)
    assert message in refusals(inputs(fake), inputs(fake))


@pytest.mark.parametrize(
    ("recorded", "path"),
    [("0.1.0", "0.2.1 0.3.0 0.4.0 0.5.0 0.6.0 0.7.0"), ("0.2.0", "0.3.0 0.4.0 0.5.0 0.6.0 0.7.0"), ("0.6.0", "0.7.0")],
)
def test_too_old_release_gets_the_commit_of_each_step(fake: FakeApi, recorded: str, path: str) -> None:
    record(fake, recorded)
    refusal = " ".join(refusals(inputs(fake), inputs(fake)).split())
    assert re.findall(r"(\S+) \(commit (\w+)\)", refusal) == [(one, commits()[one]) for one in path.split()]
    assert "Resume a paused instance once" in refusal


@pytest.mark.parametrize("recorded", ["0.7.0", "0.8.0"])
def test_preflight_accepts_every_release_from_0_7(fake: FakeApi, recorded: str) -> None:
    record(fake, recorded)
    assert refusals(inputs(fake), inputs(fake)) == ""


def test_patch_release_can_be_reverted(fake: FakeApi) -> None:
    record(fake, f"{RELEASE}.99")
    assert refusals(inputs(fake), inputs(fake)) == ""


def test_newer_state_is_neither_updated_nor_deleted_without_its_namespace(fake: FakeApi) -> None:
    outputs, provider = inputs(fake, release="99.1.2"), PrimaryAssignmentProvider()
    provider.check(inputs(fake), inputs(fake))
    with pytest.raises(IncompatibleReleaseError):
        provider.diff("valkey/sessions", outputs, inputs(fake))
    with pytest.raises(IncompatibleReleaseError):
        provider.delete("valkey/sessions", outputs)


@pytest.mark.parametrize(("recorded", "paused", "after"), [("0.7.0", False, VERSION), ("0.7.0", True, "0.7.0")])
def test_release_is_recorded_only_after_pods_have_run_it(
    fake: FakeApi, recorded: str, after: str, *, paused: bool
) -> None:
    record(fake, recorded)
    api = connect(fake.kubeconfig, None)
    desired = AssignmentInputs(namespace="valkey", instance="sessions", replicas=1, paused=paused)
    publication.publish(desired, api, formed=True)
    assert release.read_release(api, desired.ref) == recorded
    publication.publish(desired, api, formed=True, rolled_out=True)
    assert release.read_release(api, desired.ref) == after
