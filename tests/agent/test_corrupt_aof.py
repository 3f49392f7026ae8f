"""Recovery of a server whose AOF is corrupt."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path

import pytest

from tests.agent import cluster
from tests.agent.pods import Pods, eventually
from tests.agent.test_full_restart import AOF, PRIMARY, REPLICA, SPEC, aof_rewrite_done
from tests.core import core_on
from valkeyctl.dataplane.model import Member

GARBAGE = b"this is no log\n"


@pytest.mark.parametrize(
    ("corrupted", "stopped"),
    [(PRIMARY, (PRIMARY, REPLICA)), (REPLICA, (REPLICA,))],
    ids=["primary, with replica restarted", "replica"],
)
def test_node_with_corrupt_aof_sets_it_aside_and_resyncs(
    version: str, corrupted: Member, stopped: tuple[Member, ...]
) -> None:
    with Pods(replace(SPEC, formed=False), version, AOF) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        time.sleep(1.2)  # a full sync triggers an AOF rewrite
        eventually(lambda: all(aof_rewrite_done(pods, member) for member in stopped), pods)
        for member in stopped:
            pods.pods[member].stop()
        corrupt_aof(pods, corrupted)
        for member in stopped:
            pods.pods[member].start()
        eventually(lambda: cluster.ready(pods), pods)
        serving = next(member for member in (PRIMARY, REPLICA) if member != corrupted)
        assert cluster.is_primary(pods, serving)
        assert cluster.has_keys(pods, serving, keys)
        (aside,) = (pods.pods[corrupted].folder / "data").glob("set-aside-*")
        assert any(part.read_bytes() == GARBAGE for part in aside.glob("appendonlydir/*.incr.aof"))


@core_on("9.1")
def test_corrupt_aof_stays_in_place_when_it_is_the_only_copy(version: str) -> None:
    """The data must stay in place, so that repairing the file or adding memory brings it back."""
    with Pods(replace(SPEC, formed=False), version, AOF) as pods:
        cluster.form(pods)
        keys = cluster.fill(pods, 0)
        pods.pods[REPLICA].stop()
        pods.pods[PRIMARY].stop()
        originals = corrupt_aof(pods, PRIMARY)
        pods.pods[PRIMARY].start()
        eventually(lambda: pods.pods[PRIMARY].log().count("starting the server") > 4, pods)
        for part, content in originals.items():
            # Replace the file atomically, or a starting server could load a partial AOF.
            repaired = part.with_suffix(".repaired")
            repaired.write_bytes(content)
            repaired.replace(part)
        eventually(lambda: cluster.has_keys(pods, PRIMARY, keys), pods)


def corrupt_aof(pods: Pods, member: Member) -> dict[Path, bytes]:
    """Corrupt a member's incremental AOF files so that loading fails, and return their original contents."""
    parts = list((pods.pods[member].folder / "data").glob("appendonlydir/*.incr.aof"))
    originals = {part: part.read_bytes() for part in parts}
    for part in parts:
        part.write_bytes(GARBAGE)
    return originals
