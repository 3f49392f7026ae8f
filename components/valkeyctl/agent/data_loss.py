"""The report that acknowledged writes were lost, for every part of the agent that finds such a loss (ADR 8)."""

import threading

from valkeyctl.agent import history
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.kube.api.objects import timestamp
from valkeyctl.kube.records.data_loss import LostWrites
from valkeyctl.kube.records.history import EntryKind, HistoryEntry
from valkeyctl.kube.records.status import write_lost_writes

SOURCE = "data-loss"
REPORT_TIMEOUT_S = 2.0


def report_lost_writes(local: LocalMember, cause: str, *, timeout_s: float = REPORT_TIMEOUT_S) -> None:
    """Log that writes of the local server were lost, and record that in the status and in the history.

    Never raises, and returns within `timeout_s` seconds. An unfinished report continues in the background.

    Args:
        cause: A clause such as "it stopped while its best replica was 25 MB behind".
    """
    loss = LostWrites(timestamp(), local.environment.pod, cause)
    local.log.warning(SOURCE, loss.warning)
    thread = threading.Thread(target=_record, args=(local.with_own_api(), loss), name=SOURCE, daemon=True)
    thread.start()
    thread.join(timeout_s)


def _record(local: LocalMember, loss: LostWrites) -> None:
    env = local.environment
    found_at = timestamp(microseconds=True)  # Unlike `loss.time`, it sorts after the failover of the same second.
    history.write_with_retries(
        local, "the loss", lambda: write_lost_writes(local.api(), env.namespace, env.instance, loss)
    )
    history.store(local, HistoryEntry(EntryKind.WRITES_LOST, loss.warning, history.author_of(local), time=found_at))
