"""Deletion of the whole instance. No member remains, so a switchover or a wait for a replica would only delay it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from valkeyctl.agent.env import Environment
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.client import MalformedReplyError
from valkeyctl.dataplane.errors import ValkeyctlError

if TYPE_CHECKING:
    from valkeyctl.kube.api.client import Api


SOURCE = "prestop"


TEARDOWN_OUTCOME = "switchover skipped: the instance is being destroyed"


class TeardownShutdown:
    """The shutdown of a server whose instance is being destroyed."""

    def __init__(
        self, environment: Environment, api: Callable[[], Api], prepare_server: Callable[[], None], log: Log
    ) -> None:
        """Create the shutdown. `prepare_server` makes the local server stop without a switchover."""
        self._environment = environment
        self._api = api
        self._prepare_server = prepare_server
        self._log = log

    def prepare(self) -> bool:
        """Return whether this Pod stops as part of a destroy, and if so prepare the server. Never raises.

        A failed request counts as no destroy: a needless switchover is harmless, and a missing one is not.
        """
        try:
            if not self._is_destroyed():
                return False
        except ValkeyctlError:
            return False
        self._log.info(SOURCE, TEARDOWN_OUTCOME)
        try:
            self._prepare_server()
        except (OSError, MalformedReplyError) as error:
            self._log.warning(SOURCE, f"cannot prepare the server to stop without a switchover: {error}")
        return True

    def _is_destroyed(self) -> bool:
        """Return whether the status has the mark of a destroy, and this Pod's workload is deleted. Raises KubeError.

        The mark alone is not enough: an interrupted or targeted destroy leaves it on an instance that keeps serving.
        """
        from valkeyctl.kube.api.objects import terminating  # noqa: PLC0415 - slow import
        from valkeyctl.kube.records.status import read_status  # noqa: PLC0415 - slow import

        env, api = self._environment, self._api().with_timeout(QUERY_S)
        status = read_status(api, env.namespace, env.instance)
        if status is None or not status.destroying:
            return False
        return all(terminating(workload) for workload in env.discovery(api, [env.member]).workloads())


QUERY_S = 1.0
"""Seconds between queries to the API server, and the timeout of each request."""
