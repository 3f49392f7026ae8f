"""The agent's entries in the instance's history. They are written in the background, so that no repair waits."""

import threading
from collections.abc import Callable
from contextlib import suppress

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import ApiNotFoundError, KubeError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, append_history

SOURCE = "history"
RETRY_S = 2.0
GIVE_UP_S = 3600.0
"""Seconds for which a write is retried. The fault that it reports may also have cut off the API server."""


def record(local: LocalMember, kind: EntryKind, message: str) -> None:
    """Add an entry with the current time to the history. Never raises, and does not wait for the API server."""
    entry = HistoryEntry(kind, message, author_of(local))
    threading.Thread(target=store, args=(local.with_own_api(), entry), name=SOURCE, daemon=True).start()


def author_of(local: LocalMember) -> str:
    """Return the author of this agent's entries."""
    return f"agent {local.environment.pod}"


def store(local: LocalMember, entry: HistoryEntry) -> None:
    """Add an entry to the history, with its Event on the agent's Pod. Blocks as `write_with_retries` does."""
    env = local.environment

    def append() -> None:
        api = local.api()
        pod = None
        with suppress(KubeError):
            pod = api.find(path_of("v1", "pods", env.namespace, env.pod))
        append_history(api, env.namespace, env.instance, entry, pod=pod)

    write_with_retries(local, f"the entry {entry.kind}", append)


def write_with_retries(local: LocalMember, subject: str, write: Callable[[], None]) -> None:
    """Repeat an idempotent write of the status until it succeeds, for at most `GIVE_UP_S`. Never raises."""
    for attempt, _ in enumerate(Poll(f"the status to record {subject}", GIVE_UP_S, RETRY_S)):
        try:
            write()
        except ApiNotFoundError:  # Only `pulumi up` can recreate the status.
            return
        except ValkeyctlError as error:
            if attempt == 0:
                local.log.info(SOURCE, f"cannot record {subject} in the status, retrying: {error.problem}")
        else:
            return
