"""The time of everyday commands at a usual size, which is their baseline, and at ten times that size."""

import shutil
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, print_sample, save, saved_samples
from dev.bench.table import Row, report
from tests.e2e.harness import replication
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

GROWTH = 10
INSTANCES = 3
SHARDS = 3
TIMEOUT_S = 900.0
PACK_OPTIONS = ("--policy-pack", "policies", "--policy-pack-config", "policies/profiles/dev.json")


@dataclass(frozen=True)
class Sample:
    """The seconds of one command, at `scale` times the usual size."""

    command: str
    scale: int
    seconds: float


def time_command(stack: Stack, *arguments: str) -> float:
    """Run `valkeyctl` in the stack's namespace, and return its seconds. Raises PulumiError if it fails."""
    started = time.monotonic()
    stack.valkeyctl(*arguments, "-n", stack.namespace, timeout_s=TIMEOUT_S)
    return round(time.monotonic() - started, 2)


def measure_top(sandbox: Sandbox) -> Iterator[Sample]:
    """Time `top` for a cluster without replicas, before and after a scale-out."""
    stack = sandbox.stack()
    for scale in (1, GROWTH):
        stack.configure({INSTANCE: small(shards=scale * SHARDS, replicas=0)})
        stack.up(timeout_s=TIMEOUT_S)
        yield Sample("top", scale, time_command(stack, "top", INSTANCE))


def _configure_instances(stack: Stack, scale: int) -> None:
    spec = replication.small(replication.REPLICA, replicas=0)
    stack.configure({f"cache{number}": spec for number in range(scale * INSTANCES)})


def measure_status(sandbox: Sandbox) -> Iterator[Sample]:
    """Time `status` for a namespace of single servers."""
    stack = sandbox.stack()
    for scale in (1, GROWTH):
        _configure_instances(stack, scale)
        stack.up(timeout_s=TIMEOUT_S)
        yield Sample("status", scale, time_command(stack, "status"))


def measure_policies(sandbox: Sandbox) -> Iterator[Sample]:
    """Time the preview of new instances without the policy pack, and with it."""
    stack = sandbox.stack()
    shutil.copytree(CHECKOUT / "policies", stack.project / "policies")
    for scale in (1, GROWTH):
        _configure_instances(stack, scale)
        for command, options in (("preview", ()), ("preview with the policy pack", PACK_OPTIONS)):
            yield Sample(command, scale, round(stack.run("preview", *options, timeout_s=TIMEOUT_S).seconds, 2))


SCENARIOS = {"top": measure_top, "status": measure_status, "policies": measure_policies}


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples. They have no targets."""

    def seconds(command: str, scale: int) -> list[float]:
        return [sample.seconds for sample in samples if (sample.command, sample.scale) == (command, scale)]

    commands = dict.fromkeys(sample.command for sample in samples)
    return [Row(command, "s", seconds(command, GROWTH), seconds(command, 1)) for command in commands]


def run(benchmark: str, description: str | None, scenarios: Mapping[str, Callable[[Sandbox], Iterator[Sample]]]) -> int:
    """Run the scenarios that the command line selects. `--keep` also keeps this release's samples of the others."""
    parser = argument_parser(benchmark, description)
    parser.add_argument("--only", nargs="+", choices=scenarios, default=list(scenarios), help="run these scenarios")
    arguments = parser.parse_args()
    samples = list[Sample]()
    for name in arguments.only * arguments.runs:
        with temporary_sandbox(Kube(), name) as sandbox:
            for sample in scenarios[name](sandbox):
                samples.append(sample)
                print_sample(sample)
    if arguments.keep:
        measured = {sample.command for sample in samples}
        others = [one for one in saved_samples(benchmark, Sample) if one.command not in measured]
        save(benchmark, [*others, *samples])
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(run("commands", __doc__, SCENARIOS))
