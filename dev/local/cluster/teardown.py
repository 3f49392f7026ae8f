"""Removing a cluster in any state: running, partially created, crashed or already removed."""

import shutil
import time
from collections.abc import Container
from pathlib import Path

from ..errors import LocalError
from ..progress import Progress
from . import network
from .cluster import Cluster

_ATTEMPTS = 5
_RETRY_DELAY_S = 0.5


def remove(cluster: Cluster, progress: Progress, *, keep: Container[str] = ()) -> None:
    """Kill the cluster's processes and remove its host link, cgroups and state directory. Idempotent.

    `keep` names entries of the state directory to preserve. Raises LocalError if a process does not exit or something
    cannot be removed.
    """
    network.unlink_host(cluster.layout)
    cluster.cgroups.kill()
    cluster.cgroups.remove()
    if cluster.layout.state.exists():
        # Delete the record first, so that the next run does not treat a partially removed state as a cluster.
        cluster.layout.record.unlink(missing_ok=True)
        with progress.step("Removing the cluster's data"):
            _remove_state(cluster.layout.state, keep)


def _remove_state(state: Path, keep: Container[str]) -> None:
    for attempt in range(1, _ATTEMPTS + 1):
        try:
            for path in state.iterdir():
                if path.name in keep:
                    continue
                if path.is_dir() and not path.is_symlink():
                    shutil.rmtree(path)
                else:
                    path.unlink()
            if not any(state.iterdir()):
                state.rmdir()
        except OSError as error:
            # A running pulumi may be writing to the directory. The next attempt removes its files.
            if attempt == _ATTEMPTS:
                raise LocalError(
                    f"cannot remove {state}",
                    cause=str(error),
                    fix="stop the processes that use it and run the command again",
                ) from error
            time.sleep(_RETRY_DELAY_S)
        else:
            return
