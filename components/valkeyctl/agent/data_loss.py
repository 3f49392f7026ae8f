"""The report that acknowledged writes were lost, for every part of the agent that finds such a loss (ADR 8)."""

import threading

from valkeyctl.agent.local_member import LocalMember, PodEvents
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import ApiNotFoundError
from valkeyctl.kube.api.objects import timestamp
from valkeyctl.kube.records.data_loss import LostWrites
from valkeyctl.kube.records.status import write_lost_writes

SOURCE = "data-loss"
REPORT_TIMEOUT_S = 2.0
RETRY_S = 5.0
GIVE_UP_S = 3600.0
"""Seconds for which a report is retried. The partition that caused the loss may also cut off the API server."""


def report_lost_writes(local: LocalMember, cause: str, *, timeout_s: float = REPORT_TIMEOUT_S) -> None:
    """Log that writes of the local server were lost, and record that in the status and as the Event `WritesLost`.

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
    for attempt, _ in enumerate(Poll("the status to record the loss", GIVE_UP_S, RETRY_S)):
        try:
            write_lost_writes(local.api(), env.namespace, env.instance, loss)
            break
        except ApiNotFoundError:  # Only `pulumi up` can recreate the status.
            break
        except ValkeyctlError as error:
            if attempt == 0:
                local.log.warning(SOURCE, f"cannot record the loss in the status, retrying: {error.problem}")
    PodEvents(local, SOURCE).record("WritesLost", loss.warning)
