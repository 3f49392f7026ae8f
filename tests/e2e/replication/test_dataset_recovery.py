"""Where neither agents nor Sentinels fail over, `up` does: a preview and a refresh show it, and change nothing."""

import time

import pytest

from tests.e2e.harness import dataset, inside
from tests.e2e.harness.client import PYTHON, service
from tests.e2e.harness.dataset import REPLICA
from tests.e2e.harness.inside import SERVER
from tests.e2e.harness.sandbox import INSTANCE, Sandbox

LEFT_TO_UP = {"automaticFailover": False, "agent": {"image": PYTHON, "heal": False}}


def test_up_promotes_who_has_most_and_the_others_follow(sandbox: Sandbox, thaw: list[inside.Process]) -> None:
    """The primary is killed and comes back empty, and one replica has missed what was written last."""
    made = dataset.make(sandbox, REPLICA, **LEFT_TO_UP)
    was, rw = made.ready(), service(made.rw)
    behind, ahead = sorted(replica.pod for replica in was.replicas)
    written = made.client.write(rw, 500)
    thaw.append(inside.one(made.namespace, behind, SERVER))
    thaw[0].freeze()
    made.client.fill(rw, 20_000, 1000)  # more than lies in connections, from which it would read it later
    with made.client.writing(rw, wait=1) as record:
        time.sleep(3)
    made.kill_server(was.primary.pod)
    thaw[0].thaw()
    time.sleep(10)

    stack = made.stack
    for command in (("refresh", "--yes", "--skip-preview"), ("preview",)):
        assert f"{ahead.removeprefix(f'{INSTANCE}-')}: become the primary" in stack.run(*command).output
    with pytest.raises(StopIteration):
        made.primary()  # neither of them promotes anybody
    stack.up()
    assert made.ready().primary.pod == ahead
    assert made.client.lost(rw, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")
