"""The course of a pair: load the instances, impose the condition, run the event, and lift the condition."""

import logging
import time
from collections.abc import Generator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager

from tests.e2e.chaos.actions import wait_for_writes
from tests.e2e.chaos.clients import KEYS, keys_of
from tests.e2e.chaos.degraded.conditions import Conditions
from tests.e2e.chaos.degraded.load import Load
from tests.e2e.chaos.degraded.routines import ROUTINES, RefusedError, Routine
from tests.e2e.chaos.history import DEGRADED_TIMEOUT_S, Ending, History
from tests.e2e.chaos.instances import Instances
from tests.e2e.chaos.plan import CLUSTER, INSTANCES, Pair

log = logging.getLogger(__name__)

#: Seconds between the condition's first effect and the event, in which a slow replica falls behind.
LEAD_S = 10
#: The bounds on how long the condition lasts from the start of the event. An operation may wait for its end.
MIN_HOLD_S, MAX_HOLD_S = 45, 180


def perform(pair: Pair, instances: Instances, history: History) -> None:
    """Perform the last step of `history`, and undo its condition even after an error.

    An operation that was refused is repeated without the condition, and must then succeed.
    """
    outcome = history.outcomes[-1]
    step = outcome.step
    primaries = instances.primaries_of(step.shard)
    victims = primaries if step.degrades_primaries else instances.replicas_of(step.shard)
    outcome.primaries = list(primaries.values())
    routine = ROUTINES[pair.event](instances, step, str(len(history.outcomes)))
    try:
        with (
            _loaded(instances, primaries[CLUSTER]),
            Conditions(instances, victims, step.instance).imposed(pair.condition),
        ):
            outcome.degraded_s = time.monotonic()
            log.info("%s is in effect; the victims are %s", pair.condition, ", ".join(victims.values()))
            time.sleep(LEAD_S)
            operation = _start(routine)
            time.sleep(MIN_HOLD_S)
            wait([operation], MAX_HOLD_S - MIN_HOLD_S)
            # The end of the condition must not cut a write gap short.
            wait_for_writes(history, [client for client in history.clients if client.node], DEGRADED_TIMEOUT_S)
            outcome.ending = Ending.COMPLETED if operation.done() else Ending.OUTLASTED
    finally:
        outcome.healed_s = time.monotonic()
    try:
        operation.result()
    except RefusedError as refusal:
        outcome.ending = Ending.REFUSED
        log.info("repeating the event %s, which failed with: %s", pair.event, refusal)
        routine.run()
    log.info("the event %s %s", pair.event, outcome.ending)
    routine.finish()


def _start(routine: Routine) -> Future[None]:
    """Run the operation in a thread that nothing joins, so that an interrupt undoes the condition at once."""
    routine.prepare()
    thread = ThreadPoolExecutor(1)
    operation = thread.submit(routine.run)
    thread.shutdown(wait=False)
    return operation


@contextmanager
def _loaded(instances: Instances, cluster_primary: str) -> Generator[None]:
    """Load one shard of each instance during the block, and log the rates that they accepted."""
    cluster_keys = keys_of(instances, cluster_primary)
    loads = {name: Load(instances, name, cluster_keys if name == CLUSTER else KEYS) for name in INSTANCES}
    with ExitStack() as running:
        for load in loads.values():
            running.enter_context(load.running())
        instances.wait_until_ready()  # A replica that still lags from the first writes would be a second fault.
        started_s = time.monotonic()
        before = {name: load.written_bytes for name, load in loads.items()}
        yield
        seconds = time.monotonic() - started_s
        rates = (f"{name} {(load.written_bytes - before[name]) / seconds / 1e6:.2f}" for name, load in loads.items())
        log.info("the condition lasted %.0f s; load in MB/s: %s", seconds, ", ".join(rates))
