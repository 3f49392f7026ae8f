"""The reads and writes that the commands share. Each change of the record also goes into the instance's history."""

from functools import partial

import click

from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.leases.reconcile import held_by, is_held_by_agent
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, append_history
from valkeyctl.kube.records.overrides import Override, add_overrides, read_overrides, remove_overrides
lazy from valkeyctl.operations.observe.overrides import in_force


def read_in_force(found: FoundInstance, transport: str) -> tuple[Override, ...]:
    """Return the overrides that are in force. Raises KubeError."""
    record = read_overrides(found.api, found.namespace, found.instance)
    return in_force(record, found.discovery, partial(found.dialer, transport))


def record_start(found: FoundInstance, override: Override) -> None:
    """Add an override to the record. Raises as `add_overrides`."""
    add_overrides(found.api, found.namespace, found.instance, override)
    _add_to_history(found, f"{override.effect} until {override.expires}: {override.reason}", override.author)


def record_end(found: FoundInstance, override: Override) -> None:
    """Remove an override from the record. Raises KubeError."""
    author = found.api.username()
    remove_overrides(found.api, found.namespace, found.instance, override)
    _add_to_history(found, f"ended: {override.effect}", author)


def running_update(found: FoundInstance) -> str:
    """Return the holder of the reconcile Lease, or "" if there is none or it is an agent. Raises KubeError."""
    lease = _read_lease(found)
    return "" if lease is None or is_held_by_agent(lease) else held_by(lease)


def running_repair(found: FoundInstance) -> str:
    """Return the agent that holds the reconcile Lease, or "". Raises KubeError."""
    lease = _read_lease(found)
    return held_by(lease) if lease is not None and is_held_by_agent(lease) else ""


def _read_lease(found: FoundInstance) -> Object | None:
    return found.api.find(path_of("coordination.k8s.io/v1", "leases", found.namespace, found.instance))


def _add_to_history(found: FoundInstance, message: str, author: str) -> None:
    try:
        append_history(found.api, found.namespace, found.instance, HistoryEntry(EntryKind.OVERRIDE, message, author))
    except KubeError as error:  # The override is in force, so the command must not seem to have failed.
        click.echo(f"warning: the history lacks this change: {error.problem}", err=True)
