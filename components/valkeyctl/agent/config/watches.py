"""The ConfigMaps and Secrets that the agent follows through the API server."""

import threading
from collections.abc import Set as AbstractSet
from functools import partial

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.watch import ObjectWatch


class Watches:
    """The latest state of a changing set of objects of one kind, with one watch and thread for each.

    Attributes:
        objects: The objects that have been received, by name. A deleted one is None. Any thread may read an entry.
        changed: The event that is set after each change to `objects`.
    """

    def __init__(self, local: LocalMember, plural: str, changed: threading.Event | None = None) -> None:
        self._collection = path_of("v1", plural, local.environment.namespace)
        self._log = local.log
        self._watches: dict[str, ObjectWatch] = {}
        self.objects: dict[str, Object | None] = {}
        self.changed = changed or threading.Event()

    def watch(self, api: Api, names: AbstractSet[str]) -> None:
        """Watch exactly these objects. Idempotent, but not thread-safe."""
        for name in self._watches.keys() - names:
            self._watches.pop(name).stop()
            self.objects.pop(name, None)
        for name in names - self._watches.keys():
            self._watches[name] = self._start(api, name)

    def stop(self) -> None:
        """Stop all watches."""
        for watch in self._watches.values():
            watch.stop()

    def _start(self, api: Api, name: str) -> ObjectWatch:
        changes = ChangeLog(self._log, "watch")
        return ObjectWatch(
            api,
            self._collection,
            name,
            on_change=partial(self._receive, name),
            on_error=lambda error: changes.write(f"cannot watch {name}: {error}", warning=True),
            on_recovery=lambda: changes.write(f"watching {name} again"),
            # Pulumi updates the ConfigMap and the agent's Role at the same time.
            access_pending=True,
        ).start()

    def _receive(self, name: str, received: Object | None) -> None:
        self.objects[name] = received
        self.changed.set()
