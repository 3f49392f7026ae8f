"""A retention that keeps fewer backups needs consent."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.budget import examples
from tests.support.consent import printed_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.changes import change
from tests.unit.providers.instance import props
from valkey_components.args.jobs import backup
from valkey_components.manifests.jobs.backup import retention_input
from valkeyctl.backup.retention import Retention
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.check.retention import describe_losses, refuse_shorter_retention, remembered_retention
from valkeyctl.operations.inputs.retention import FLAGS, RetentionInputs

TIERS = {"count": 24, "daily": 7, "weekly": 4, "monthly": 12}
DAILY, HOURLY = "0 3 * * *", "@hourly"
CRON_JOB = {"apiVersion": "batch/v1", "kind": "CronJob", "name": "sessions-backup"}


def rules(retention: dict[str, int] | None, schedule: str = DAILY) -> RetentionInputs:
    given_keys = {} if retention is None else {"retention": retention}
    spec = {"schedule": schedule, "destination": {"pvc": {"size": "1Gi"}}, **given_keys}
    return retention_input(backup.Backup.model_validate(spec))


def inputs(fake: FakeApi, retention: RetentionInputs | None, **more: Any) -> dict[str, Any]:
    return props(fake, retention=encode(retention), objects=[CRON_JOB], **more)


def test_every_key_of_the_retention_is_compared() -> None:
    assert FLAGS.keys() == backup.Retention.model_fields.keys(), "add the key to `describe_losses` too"


def test_reverted_retention_is_refused_with_what_would_expire(fake: FakeApi) -> None:
    olds, news = inputs(fake, rules(TIERS, HOURLY)), inputs(fake, rules(None, HOURLY))
    with pytest.raises(ChangeRefusedError) as raised:
        refuse_shorter_retention(change(olds, news))
    facts = ("17 of the 24 newest", "6 of the 7 daily", "3 of the 4 weekly", "11 of the 12 monthly")
    assert all(fact in raised.value.cause for fact in facts)
    consent = printed_code(raised.value)
    refuse_shorter_retention(change(olds, {**news, "consent": consent}, engine := Mock()))
    assert "DATA LOSS" in engine.log_planned.call_args.args[0]
    with pytest.raises(ChangeRefusedError):
        refuse_shorter_retention(change(olds, inputs(fake, rules({"count": 1}), consent=consent)))


@pytest.mark.parametrize(
    ("before", "after", "fact"),
    [
        (rules(None), rules(TIERS), ""),
        (rules(TIERS), rules({}), ""),
        (rules({"weekly": 4}), rules({"daily": 28}), ""),
        (rules({"maxAgeDays": 30}), rules({}), ""),
        (rules(None, HOURLY), rules(None), ""),
        (rules(None), rules(None, "0 5 * * *"), ""),
        (rules(None, "never"), rules(None, HOURLY), ""),
        (rules(None), rules({"count": 7, "daily": 7}, HOURLY), ""),
        (rules(None), rules({"daily": 7, "weekly": 4, "monthly": 12}), ""),
        (rules(None, "@weekly"), rules({"weekly": 12}, "@weekly"), ""),
        (rules({"daily": 7, "weekly": 4}), rules({"count": 30}), ""),
        (rules({"daily": 7}, HOURLY), rules({"count": 168}, HOURLY), ""),
        (rules(None), rules({"daily": 3}), "4 of the 7 newest"),
        (rules(None, HOURLY), rules({"daily": 30}), "6 of the 7 newest"),
        (rules(None, "0 1,13 * * 0"), rules({"daily": 30}, "0 1,13 * * 0"), "6 of the 7 newest"),
        (rules({"daily": 7}), rules({"count": 30}, HOURLY), "6 of the 7 daily"),
        (rules({}), rules(None), "except at most 7"),
        (rules({}), rules({"maxAgeDays": 30}), "older than 30 days"),
        (rules(None), rules(None, HOURLY), "runs more often"),
    ],
)
def test_only_a_retention_that_keeps_less_is_a_loss(before: RetentionInputs, after: RetentionInputs, fact: str) -> None:
    losses = "; ".join(describe_losses(before, after))
    assert fact in losses if fact else not losses


RULES = st.fixed_dictionaries({}, optional=dict.fromkeys(FLAGS, st.sampled_from([1, 2, 4, 14, 70])))


@settings(max_examples=examples(quick=60, full=5000), deadline=None)
@given(RULES, RULES, st.lists(st.sampled_from([0, 1, 13, 400]), min_size=1, max_size=40), st.sampled_from([1, 24, 168]))
def test_accepted_change_expires_no_further_backup(before: Any, after: Any, delays_h: list[int], min_h: int) -> None:
    if any(describe_losses(*(RetentionInputs(**one, shortest_interval_s=min_h * 3600) for one in (before, after)))):
        return
    gaps_h = [min_h + delay_h for delay_h in delays_h]
    times = [datetime(2027, 1, 1, tzinfo=UTC) + timedelta(hours=sum(gaps_h[:end])) for end in range(len(gaps_h) + 1)]
    backups: Any = [SimpleNamespace(name=str(time), start_time=time, is_snapshot=True) for time in times]
    was_surplus, is_surplus = (Retention(**one)._surplus(backups, times[-1]) for one in (before, after))
    assert all(one in was_surplus for one in is_surplus)


@pytest.mark.parametrize("has_state", [True, False], ids=["state of an earlier release", "lost state"])
def test_cron_job_has_the_retention_that_the_state_lacks(fake: FakeApi, *, has_state: bool) -> None:
    pod = {"containers": [{"args": ["create", *rules(TIERS).arguments, "--timeout=3600"]}]}
    spec = {"jobTemplate": {"spec": {"template": {"spec": pod}}}}
    fake.put("/apis/batch/v1/namespaces/valkey/cronjobs/sessions-backup", {"spec": spec})
    olds = inputs(fake, None) if has_state else {}
    refuse_shorter_retention(change(olds, inputs(fake, rules(TIERS))))
    with pytest.raises(ChangeRefusedError, match="monthly"):
        refuse_shorter_retention(change(olds, inputs(fake, rules(None))))


def test_retention_is_remembered_while_the_instance_has_no_backup(fake: FakeApi) -> None:
    removal = change(inputs(fake, rules(TIERS)), props(fake))
    refuse_shorter_retention(removal)
    state = props(fake, retention=encode(remembered_retention(removal)))
    assert remembered_retention(change(state, props(fake))) == rules(TIERS)
    with pytest.raises(ChangeRefusedError, match="monthly"):
        refuse_shorter_retention(change(state, inputs(fake, rules(None))))
