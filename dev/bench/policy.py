"""The time that the policy pack adds to a preview.

Each run previews the undeployed `prod` stack, reduced to one cluster of 16 shards with two replicas each, first without
the pack and then with it. The time to load the pack and the time to evaluate its rules are reported separately.
"""

import copy
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass

from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.deployment.example_environment import Environment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack

TARGET_LOAD_S, TARGET_EVALUATION_S = 3.0, 1.0
PACK_OPTIONS = ("--policy-pack", "policies", "--policy-pack-config", "policies/profiles/prod.json")


@dataclass(frozen=True)
class Sample:
    """The durations of both previews. `load_s` is the part of `with_pack_s` until the pack was loaded."""

    without_pack_s: float
    with_pack_s: float
    load_s: float

    @property
    def evaluation_s(self) -> float:
        """The time that the pack adds after it has loaded. Noise can make it negative."""
        return self.with_pack_s - self.without_pack_s - self.load_s


def measure(stack: Stack) -> Sample:
    """Run one preview without the pack and one with it."""
    without_pack_s = stack.run("preview").seconds
    started = time.monotonic()
    preview = stack.start("preview", *PACK_OPTIONS)
    while "Loading policy packs...: done" not in preview.output() and preview.process.poll() is None:
        time.sleep(0.02)
    load_s = time.monotonic() - started
    with_pack_s = stack.finish(preview).seconds
    return Sample(round(without_pack_s, 2), round(with_pack_s, 2), round(load_s, 2))


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    return [
        Row("preview", "s", [sample.with_pack_s for sample in samples], [sample.without_pack_s for sample in samples]),
        Row("load the pack", "s", [sample.load_s for sample in samples], at_most=TARGET_LOAD_S),
        Row("evaluate the rules", "s", [sample.evaluation_s for sample in samples], at_most=TARGET_EVALUATION_S),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    arguments = argument_parser("policy", __doc__).parse_args()
    samples: list[Sample] = []
    with temporary_sandbox(Kube(), "policy") as sandbox:
        environment = Environment(sandbox, "prod")
        config = copy.deepcopy(environment.config)
        catalog = config["valkey:instances"]["catalog"]
        config["valkey:instances"] = {"catalog": {**catalog, "shards": 16, "replicas": 2}}
        environment.declare(config)
        for _ in range(arguments.runs):
            samples.append(measure(environment.stack))
            print_sample(samples[-1])
    if arguments.keep:
        save("policy", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
