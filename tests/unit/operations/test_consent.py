"""`allowDataLoss` approves one loss of one instance in one update."""

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.consent import printed_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.changes import change
from tests.unit.providers.instance import OWNER, props
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.leases.primary import DATA_LOSS_ANNOTATION, primary_lease_path
from valkeyctl.kube.records.status import InstanceStatus, read_status, write_status
from valkeyctl.operations.apply.consent import using_consent
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.props import AssignmentInputs, parse_inputs
from valkeyctl.operations.report.consent import with_used_consent

SPEC = AssignmentInputs(owner=OWNER, namespace="valkey", instance="sessions", architecture="replica")


def approved(spec: AssignmentInputs, loss: Loss, subject: str = "") -> AssignmentInputs:
    """Add the line that a refusal would print."""
    return replace(spec, consent=printed_code(spec.consent_to(loss, subject).line))


@pytest.fixture(autouse=True)
def _status(api: Api) -> None:
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True))


def update(api: Api, spec: AssignmentInputs, *, fails: bool = False) -> None:
    with using_consent(spec, read_status(api, "valkey", "sessions"), api):
        if fails:
            raise InterruptedError


def is_approved(fake: FakeApi, spec: AssignmentInputs) -> bool:
    """Return whether `Preflight` accepts the spec's code for an eviction."""
    return change({}, props(fake, consent=spec.consent)).consent_to(Loss.EVICTION).is_given


def test_line_approves_only_its_loss_subject_and_instance() -> None:
    spec = approved(SPEC, Loss.RESTORE, "monday")
    assert spec.consent_to(Loss.RESTORE, "monday").is_given
    assert not spec.consent_to(Loss.RESTORE, "tuesday").is_given
    assert not any(spec.consent_to(loss, "monday").is_given for loss in Loss if loss is not Loss.RESTORE)
    for key in ("owner", "namespace", "instance"):
        assert not replace(spec, **{key: "other"}).consent_to(Loss.RESTORE, "monday").is_given
    renumbered = replace(spec, consent=spec.consent.replace("-1-", "-2-"))
    assert not renumbered.consent_to(Loss.RESTORE, "monday").is_given


def test_line_for_a_second_loss_keeps_the_first_unless_that_is_used() -> None:
    first = approved(SPEC, Loss.EVICTION)
    both = approved(first, Loss.EXPIRED_BACKUPS)
    assert all(both.consent_to(loss).is_given for loss in (Loss.EVICTION, Loss.EXPIRED_BACKUPS))
    assert first.consent not in approved(replace(first, used_consent=1), Loss.EXPIRED_BACKUPS).consent


def test_killed_update_resumes_and_a_successful_one_uses_the_line_up(api: Api, fake: FakeApi) -> None:
    spec = approved(SPEC, Loss.EVICTION)
    with pytest.raises(InterruptedError):
        update(api, spec, fails=True)
    assert is_approved(fake, spec)
    update(api, spec)
    assert not is_approved(fake, spec)
    update(api, SPEC)
    assert not is_approved(fake, spec), "the line has returned in a revert"
    line = change({}, props(fake, consent=spec.consent)).consent_to(Loss.EVICTION).line
    assert is_approved(fake, replace(spec, consent=printed_code(line)))


def test_line_of_an_abandoned_update_is_used_up_by_the_revert(api: Api, fake: FakeApi) -> None:
    spec = approved(SPEC, Loss.EVICTION)
    with pytest.raises(InterruptedError):
        update(api, spec, fails=True)
    update(api, SPEC)
    assert not is_approved(fake, spec)


def test_failed_update_leaves_the_agents_no_consent(api: Api, fake: FakeApi) -> None:
    path = primary_lease_path("valkey", "sessions")
    fake.put(path, {"metadata": {"annotations": {DATA_LOSS_ANNOTATION: "sessions-s0-0"}}, "spec": {}})
    with pytest.raises(InterruptedError):
        update(api, approved(SPEC, Loss.LOST_DATA), fails=True)
    assert DATA_LOSS_ANNOTATION not in fake.objects[path]["metadata"].get("annotations", {})


def test_pulumi_state_keeps_a_line_used_if_the_status_is_lost(fake: FakeApi) -> None:
    consenting = props(fake, architecture="replica", consent=approved(SPEC, Loss.LOST_DATA).consent)
    state: Any = {}
    engine = Mock()
    history = []
    for news in (consenting, consenting, {**consenting, "consent": None}, consenting):
        state = with_used_consent(state, news, None, engine)
        history.append(parse_inputs(state).consent_to(Loss.LOST_DATA).is_given)
    assert history == [True, False, False, False]
    assert ["has been used" in call.args[0] for call in engine.warn.call_args_list] == [True, True]
