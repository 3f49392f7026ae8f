"""The watched view of an instance's Pods, workloads and PVCs, which all steps of one update share (ADR 34)."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.view import NEVER, CollectionView
from valkeyctl.kube.labels import WorkloadKind, selector
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.volumes import claims_path
from valkeyctl.kube.pods.workloads import workload_path


class WatchedDiscovery(MemberDiscovery):
    """A `MemberDiscovery` whose repeated reads need no request. Thread-safe. The caller must close it.

    A read includes every write before this object was created or `expire` was called, and every write of this process.
    """

    def __init__(self, api: Api, namespace: str, instance: str, port: int) -> None:
        super().__init__(api, namespace, instance, port)
        by_label = {"labelSelector": selector(instance)}
        self._queries: dict[str, Mapping[str, str]] = {
            path_of("v1", "pods", namespace): by_label,
            **{workload_path(kind, namespace): by_label for kind in WorkloadKind},
            claims_path(namespace): {},
        }
        self._views = {path: CollectionView(api, path, query) for path, query in self._queries.items()}
        self._expired_at = NEVER

    def items(self, path: str, query: Mapping[str, Any] | None = None) -> list[Object]:
        """Return the objects of a collection, from its view if it has one."""
        if self._queries.get(path) != (query or {}):
            return super().items(path, query)
        # A write to one collection can change another, as when a StatefulSet is recreated and adopts its Pods.
        written_at = max(map(self.api.connection.written_at, self._views))
        return self._views[path].items(newer_than=max(written_at, self._expired_at))

    def expire(self) -> None:
        """Make the next read of each collection a list request."""
        self._expired_at = time.monotonic()

    def close(self) -> None:
        """Stop the watches, without waiting for their threads. Later reads are list requests. Idempotent."""
        for view in self._views.values():
            view.stop()
        self.expire()
