"""Recovery of a server whose AOF is corrupt."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path

import pytest

from tests.agent import scenes
from tests.agent.pods import Pods, eventually
from tests.agent.test_all_start_again import LOG, PRIMARY, REPLICA, SPEC, written
from tests.core import core_on
from valkeyctl.dataplane.model import Member

DAMAGED = b"this is no log\n"


@pytest.mark.parametrize(
    ("which", "stopped"),
    [(PRIMARY, (PRIMARY, REPLICA)), (REPLICA, (REPLICA,))],
    ids=["a primary, and its replica started again", "a replica"],
)
def test_it_gets_a_copy_and_its_data_is_set_aside(version: str, which: Member, stopped: tuple[Member, ...]) -> None:
    with Pods(replace(SPEC, formed=False), version, LOG) as pods:
        scenes.formed(pods)
        keys = scenes.fill(pods, 0)
        time.sleep(1.2)  # a full sync triggers an AOF rewrite
        eventually(lambda: all(written(pods, member) for member in stopped), pods)
        for member in stopped:
            pods.pods[member].stop()
        damage(pods, which)
        for member in stopped:
            pods.pods[member].start()
        eventually(lambda: scenes.ready(pods), pods)
        serving = next(member for member in (PRIMARY, REPLICA) if member != which)
        assert scenes.is_primary(pods, serving)
        assert scenes.held_by(pods, serving, keys)
        (aside,) = (pods.pods[which].folder / "data").glob("set-aside-*")
        assert any(part.read_bytes() == DAMAGED for part in aside.glob("appendonlydir/*.incr.aof"))


@core_on("9.1")
def test_the_only_copy_stays_where_it_is(version: str) -> None:
    """The data must stay in place, so that repairing the file or adding memory brings it back."""
    with Pods(replace(SPEC, formed=False), version, LOG) as pods:
        scenes.formed(pods)
        keys = scenes.fill(pods, 0)
        pods.pods[REPLICA].stop()
        pods.pods[PRIMARY].stop()
        originals = damage(pods, PRIMARY)
        pods.pods[PRIMARY].start()
        eventually(lambda: pods.pods[PRIMARY].log().count("starting the server") > 4, pods)
        for part, content in originals.items():
            # Replace the file atomically, or a starting server could load a partial AOF.
            repaired = part.with_suffix(".mended")
            repaired.write_bytes(content)
            repaired.replace(part)
        eventually(lambda: scenes.held_by(pods, PRIMARY, keys), pods)


def damage(pods: Pods, member: Member) -> dict[Path, bytes]:
    """Corrupt a member's incremental AOF files so that loading fails, and return their original contents."""
    parts = list((pods.pods[member].folder / "data").glob("appendonlydir/*.incr.aof"))
    originals = {part: part.read_bytes() for part in parts}
    for part in parts:
        part.write_bytes(DAMAGED)
    return originals
