"""The output of `valkeyctl history`, and the last promotion in `valkeyctl status`."""

import pytest

from valkeyctl.cli.members import MemberOverview
from valkeyctl.cli.roles.history import last_promotion, print_history
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, Promotion

HISTORY = (
    HistoryEntry(EntryKind.FAILOVER, "it failed", "agent", Promotion(1, "c-s1-0", "c-s1-1"), "2026-11-30T03:00:00.5Z"),
    HistoryEntry(EntryKind.UPDATE, "[red]\x1b[2Jdone", "up of prod", time="2026-11-30T04:00:00Z"),
)


@pytest.mark.parametrize(
    ("primary", "is_shown"), [("c-s1-1", True), ("c-s1-1-7d4b9-x2k8p", True), (None, True), ("c-s1-0", False)]
)
def test_status_names_no_primary_that_its_table_contradicts(primary, is_shown):
    members = [MemberOverview("c-s0-0", "primary", shard=0)]
    if primary:
        members.append(MemberOverview(primary, "primary", shard=1))
    assert (last_promotion(HISTORY, members) is not None) is is_shown


def test_each_entry_is_one_line_that_cannot_control_the_terminal(capsys):
    print_history(HISTORY, "c")
    assert capsys.readouterr().out.splitlines() == [
        "2026-11-30T03:00:00Z  Failover  shard 1: c-s1-0 -> c-s1-1: it failed  [agent]",
        "2026-11-30T04:00:00Z  Update    [red] [2Jdone  [up of prod]",
    ]
