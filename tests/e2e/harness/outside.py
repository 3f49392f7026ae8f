"""Clients outside the Pod network. They run in the control plane's network namespace, which has no kube-proxy."""

import ctypes
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from dev.local.cluster.cluster import Cluster
from dev.local.cluster.layout import Layout
from dev.local.paths import state_dir

_CLONE_NEWNET = 0x40000000
_T = TypeVar("_T")


def node_address(index: int = 1) -> str:
    """Return the IP address of a Kubernetes node, on which the node ports are open."""
    return str(Layout(state_dir()).node(index).address)


def outside(action: Callable[[], _T]) -> _T:
    """Call `action` in a thread whose new sockets are outside the Pod network, and return its result."""
    with ThreadPoolExecutor(1, initializer=_enter_control_plane_network) as thread:
        return thread.submit(action).result()


def _enter_control_plane_network() -> None:
    pid = Cluster(Layout(state_dir())).control_plane.require_pid()
    # `os.setns` needs Python 3.12.
    with Path(f"/proc/{pid}/ns/net").open() as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
