"""A workaround for a kube-proxy that stops syncing its iptables rules after a node starts.

kube-proxy and kube-router write iptables rules concurrently at startup. If kube-router deletes a chain that kube-proxy
has just created, kube-proxy logs that the chain does not exist and that it will retry in 30 s. It has been observed not
to retry for minutes. A restart makes it write all its rules.
"""

import time

from .cluster import Cluster
from .health import Problem

RESTART_AFTER_S = 10.0
_PROXY = "kube-proxy"


class KubeProxyWatchdog:
    """A callback for `health.wait` that restarts a stuck kube-proxy. Use a new instance for each wait."""

    def __init__(self, cluster: Cluster) -> None:
        self._machines = {machine.name: machine for machine in cluster.machines}
        self._failing_since: dict[str, float] = {}

    def __call__(self, problems: list[Problem]) -> None:
        """Restart kube-proxy on nodes where DNS has failed for over `RESTART_AFTER_S`, and reset their timer."""
        failing = {problem.component for problem in problems if problem.service_unreachable}
        now = time.monotonic()
        self._failing_since = {name: self._failing_since.get(name, now) for name in failing}
        for name, since in self._failing_since.items():
            machine = self._machines[name]
            if now - since > RESTART_AFTER_S and machine.enabled().get(_PROXY):
                machine.enable(_PROXY, on=False)
                machine.enable(_PROXY, on=True)
                self._failing_since[name] = time.monotonic()
