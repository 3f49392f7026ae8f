"""The time that the product adds to Pulumi commands, and the sizes of the largest cluster.

The baseline is a bare Pulumi program that declares the same Kubernetes objects with the same provider options. The
benchmark times the preview of new stacks, an `up` that changes nothing, and a destroy. It previews 128x5 once, without
deploying it, and computes its sizes.
"""

import json
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from dev.bench.baseline.common import Manifests, wait_for_pods
from dev.bench.baseline.pulumi_stack import bare_stack, render, written_objects
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, parse_shapes, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox, small
from tests.support.sizes import CONFIG_MAP_LIMIT, data_bytes, written_config_maps
from tests.unit.components.recording import Program

MAX_RATIO = 1.5
MAX_NO_OP_RATIO = 1.3
#: The samples of each no-op command in one run. It takes seconds, so a single one is mostly noise.
NO_OP_SAMPLES = 3
DESTROYED, LARGEST = (3, 1), (128, 5)
TIMEOUT_S = 600.0
#: The default limit of etcd for one request.
OBJECT_LIMIT = 3 << 19
KIB = 1 << 10

Shape = tuple[int, int]


@dataclass(frozen=True)
class Sample:
    """One value of a metric. `bare` is the bare program's value in the same run, and `limit` a limit of Kubernetes."""

    metric: str
    unit: str
    ours: float
    bare: float | None = None
    limit: float | None = None


def _product_stack(sandbox: Sandbox, shape: Shape) -> Stack:
    return sandbox.stack(config=small(shards=shape[0], replicas=shape[1]))


def _label(shape: Shape) -> str:
    return f"{shape[0]}x{shape[1]}"


def _timed(command: str, shape: Shape, ours_s: float, bare_s: float | None = None) -> Sample:
    return Sample(f"{command} {_label(shape)}", "s", round(ours_s, 2), bare_s and round(bare_s, 2))


def measure_no_op(sandbox: Sandbox, product: Stack, written: Manifests, shape: Shape, runs: int) -> Iterator[Sample]:
    """Time an `up` and a preview of the deployed `product`, and of a bare stack that adopts the same objects."""
    bare = bare_stack(sandbox, product, written)
    # The first `up` adopts the objects, and the second one records their new field manager.
    bare.up()
    product.up()
    for _ in range(runs * NO_OP_SAMPLES):
        yield _timed("no-op up", shape, *(stack.up("--expect-no-changes").seconds for stack in (product, bare)))
        yield _timed("no-op preview", shape, *(stack.run("preview").seconds for stack in (product, bare)))


def measure_previews(kube: Kube, shape: Shape, written: Manifests, runs: int) -> Iterator[Sample]:
    """Time the preview of both programs for a namespace that does not exist."""
    with temporary_sandbox(kube, "preview") as sandbox:
        product = _product_stack(sandbox, shape)
        stacks = (product, bare_stack(sandbox, product, written))
        for _ in range(runs):
            yield _timed("preview", shape, *(stack.run("preview", timeout_s=TIMEOUT_S).seconds for stack in stacks))


def measure_destroy(kube: Kube) -> Sample:
    """Deploy and destroy each program in turn. Both commands return when the namespace is gone."""
    shards, replicas = DESTROYED
    with temporary_sandbox(kube, "destroy") as sandbox:
        product = _product_stack(sandbox, DESTROYED)
        product.up()
        bare = bare_stack(sandbox, product, written_objects(sandbox))
        ours_s = product.destroy().seconds
        bare.up()
        wait_for_pods(kube, sandbox.namespace, shards * (replicas + 1), time.monotonic())
        return _timed("destroy", DESTROYED, ours_s, bare.destroy().seconds)


def measure_largest(kube: Kube, deployed: Program, state: Sequence[dict[str, Any]]) -> Iterator[Sample]:
    """Preview the largest cluster, and compute its sizes. `deployed` is a smaller cluster, and `state` its state."""
    with temporary_sandbox(kube, "largest") as sandbox:
        stack = _product_stack(sandbox, LARGEST)
        yield _timed("preview", LARGEST, stack.run("preview", timeout_s=TIMEOUT_S).seconds)
        program = render(stack)

    def size(name: str, size_bytes: float, limit: int | None = None) -> Sample:
        return Sample(f"{_label(LARGEST)}: {name}", "KiB", round(size_bytes / KIB, 1), limit=limit and limit / KIB)

    yield size("settings ConfigMap", data_bytes(program.of("ConfigMap")[0].inputs["data"]), CONFIG_MAP_LIMIT)
    for name, size_bytes in written_config_maps(*LARGEST).items():
        yield size(f"{name} ConfigMap", size_bytes, CONFIG_MAP_LIMIT)
    for kind in ("Role", "StatefulSet", "NetworkPolicy", "PodDisruptionBudget"):
        yield size(kind, max(len(json.dumps(one.inputs)) for one in program.of(kind)), OBJECT_LIMIT)
    yield size("Pulumi state, extrapolated", extrapolate_state(state, deployed, program))


def extrapolate_state(state: Sequence[dict[str, Any]], deployed: Program, target: Program) -> float:
    """Estimate the bytes of the state of `target` as compact JSON, from the `state` of `deployed`.

    The entries of each resource type are scaled by the growth of that type's registrations.
    """
    before = Counter[str]()
    after = Counter[str]()
    for sizes, program in ((before, deployed), (after, target)):
        for resource in program:
            sizes[resource.type] += resource.size_bytes
    growth = {type_token: after[type_token] / size for type_token, size in before.items()}
    return sum(len(json.dumps(entry, separators=(",", ":"))) * growth.get(entry["type"], 1.0) for entry in state)


def measure(
    kube: Kube, runs: int, no_ops: Sequence[Shape], previews: Sequence[Shape], *, short: bool
) -> Iterator[Sample]:
    """Take the samples. Each cluster for a no-op `up` is deployed once, and is gone before anything else is timed."""
    for shape in no_ops:
        with temporary_sandbox(kube, "no-op") as sandbox:
            product = _product_stack(sandbox, shape)
            product.up(timeout_s=TIMEOUT_S)
            written = written_objects(sandbox)
            deployed = render(product)
            state = product.resources()
            yield from measure_no_op(sandbox, product, written, shape, runs)
            product.destroy()
    for shape in previews:
        yield from measure_previews(kube, shape, written, runs)
    if short:
        return
    for _ in range(runs):
        yield measure_destroy(kube)
    yield from measure_largest(kube, deployed, state)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    table: list[Row] = []
    for metric in dict.fromkeys(sample.metric for sample in samples):
        runs = [sample for sample in samples if sample.metric == metric]
        ours = [run.ours for run in runs]
        bare = [run.bare for run in runs if run.bare is not None]
        max_ratio = MAX_NO_OP_RATIO if metric.startswith("no-op") else MAX_RATIO
        table.append(
            Row(metric, runs[0].unit, ours, bare, at_most=runs[0].limit, max_ratio=max_ratio if bare else None)
        )
    return table


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("pulumi_overhead", __doc__)
    shapes = "SHARDSxREPLICAS (default: %(default)s)"
    parser.add_argument("--no-op", type=parse_shapes, default="3x1,12x1", help=shapes)
    parser.add_argument("--previews", type=parse_shapes, default="3x2,32x2,128x2", help=shapes)
    parser.add_argument("--short", action="store_true", help="skip the destroy and the largest cluster")
    arguments = parser.parse_args()
    samples: list[Sample] = []
    for sample in measure(Kube(), arguments.runs, arguments.no_op, arguments.previews, short=arguments.short):
        samples.append(sample)
        print_sample(sample)
    if arguments.keep:
        save("pulumi_overhead", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
