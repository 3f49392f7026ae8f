"""The history in the status ConfigMap."""

from dataclasses import replace

import pytest

from valkeyctl.kube.records.history import (
    MAX_ENTRIES,
    EntryKind,
    HistoryEntry,
    Promotion,
    append_history,
    parse_history,
)
from valkeyctl.kube.records.status import InstanceStatus, ensure_status, write_observed_status, write_status

STATUS = "/api/v1/namespaces/valkey/configmaps/cache-status"
UPDATE = HistoryEntry(EntryKind.UPDATE, "replaced 2 Pods", "up of acme/valkey/prod", time="2026-11-30T02:00:00Z")
FAILOVER = HistoryEntry(
    EntryKind.FAILOVER, "it failed", "agent", Promotion(0, "cache-s0-0", "cache-s0-1"), "2026-11-30T03:00:00Z"
)


@pytest.fixture(autouse=True)
def status(api):
    ensure_status(api, "valkey", "cache", "owner")


def stored(fake):
    return parse_history(fake.objects[STATUS]["data"])


def test_entries_are_stored_once_in_order_and_survive_writes_of_the_status(api, fake):
    for entry in (FAILOVER, UPDATE, FAILOVER):
        append_history(api, "valkey", "cache", entry)
    write_status(api, "valkey", "cache", "owner", InstanceStatus("Ready"))
    write_observed_status(api, "valkey", "cache", InstanceStatus("Ready"))
    assert stored(fake) == (UPDATE, FAILOVER)


def test_each_entry_is_an_event(api, fake):
    append_history(api, "valkey", "cache", FAILOVER)
    (event,) = (item for path, item in fake.objects.items() if "/events/" in path)
    assert (event["type"], event["reason"]) == ("Warning", "Failover")
    assert "cache-s0-0 -> cache-s0-1" in event["message"]


def test_many_promotions_displace_only_older_promotions(api, fake):
    append_history(api, "valkey", "cache", UPDATE)
    promotions = [replace(FAILOVER, time=f"2026-11-30T03:00:{second:02}Z") for second in range(MAX_ENTRIES + 2)]
    for entry in promotions:
        append_history(api, "valkey", "cache", entry)
    assert stored(fake) == (UPDATE, *promotions[2:])
    assert len(fake.objects[STATUS]["data"]) == MAX_ENTRIES + 1


@pytest.mark.parametrize("text", ["", "[]", '{"kind": "Later", "message": ""}', "[" * 100_000], ids=len)
def test_an_invalid_entry_hides_no_other(api, fake, text):
    append_history(api, "valkey", "cache", UPDATE)
    api.merge(STATUS, {"data": {"history.other.1": text}})
    assert stored(fake) == (UPDATE,)
