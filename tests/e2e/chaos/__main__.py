"""Run a fault campaign on the local cluster. The exit code is 1 if a guarantee was violated."""

import argparse
import logging
import signal
import sys
from contextlib import closing, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.e2e.chaos.campaign import Campaign
from tests.e2e.chaos.plan import TWO_NODE_STEPS, Action, Condition, Event, parse_step, steps_of
from tests.e2e.chaos.two_nodes import third_node_cordoned
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import Sandbox

usage = f"""make chaos SEED=number [NODES=2] [STEPS='step ...']
steps: action[:target], condition+event[:target], pair:seed
actions: {", ".join(Action)}
conditions: {", ".join(Condition)}
events: {", ".join(Event)}"""
parser = argparse.ArgumentParser(prog="make chaos", usage=usage, description=__doc__)
parser.add_argument("seed", type=int, help="selects the specs and the steps")
parser.add_argument("steps", type=parse_step, nargs="*", help="replace the steps of the seed")
parser.add_argument("--nodes", type=int, choices=(2, 3), default=3, help="2 deploys default specs on two nodes")
arguments = parser.parse_args()
seed = arguments.seed
two_nodes = arguments.nodes == 2
steps = arguments.steps or (TWO_NODE_STEPS if two_nodes else steps_of(seed))
logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", datefmt="%X")
signal.signal(signal.SIGTERM, signal.default_int_handler)  # Undo the current fault, as after Ctrl-C.
with (
    TemporaryDirectory() as folder,
    closing(Sandbox(Kube(), Path(folder), f"seed-{seed}")) as sandbox,
    third_node_cordoned(sandbox) if two_nodes else nullcontext(),
):
    sys.exit(1 if Campaign(sandbox, seed, steps, two_nodes=two_nodes).run() else 0)
