"""The CPU time and the memory of a starting agent, compared with those of another revision.

Each agent runs from its bundle, next to a real server and a fake API server, and without bytecode for the standard
library. Both run at the same time, so that a change of the machine's speed affects them alike.
"""

import os
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from dev.bench.checkout import MAX_EXTRA_MIB, MAX_EXTRA_S, RELEASE, checkout
from dev.bench.record import argument_parser, print_sample, save
from dev.bench.table import Row, report
from tests.agent.pods import CHECKOUT, NAMESPACE, Pod
from tests.dataplane.cluster_helpers import spec_of
from tests.dataplane.servers import new_address
from tests.support.package import isolated_python_path
from tests.support.passwords import secret_object
from tests.unit.kube.fake_api import FakeApi
from valkey_components.manifests.pod.code import PYTHON
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import secret_name, system_secret_name

DURATION_S = 30
PRINT_BUNDLE = """
import sys
from pathlib import Path
import valkeyctl
from valkeyctl.providers.bundle.archive import build
sys.stdout.buffer.write(build(Path(valkeyctl.__file__).parent).content)
"""


@dataclass(frozen=True)
class Cost:
    """The CPU time of an agent when it has permitted the server's start, and after `DURATION_S`."""

    gate_s: float
    total_s: float
    memory_mib: float | None
    """The resident memory after `DURATION_S`, or None in a saved result that lacks it."""


@dataclass(frozen=True)
class Sample:
    """The agents of the working tree and of the other revision."""

    ours: Cost
    baseline: Cost


@dataclass(kw_only=True)
class BundlePod(Pod):
    """A simulated Pod whose agent runs as in the default image."""

    python: str
    bundle: Path

    @property
    def agent_command(self) -> tuple[str, ...]:
        """The container's command, with a bytecode cache that can be neither read nor written."""
        return (self.python, *PYTHON[1:], "-X", f"pycache_prefix={os.devnull}", str(self.bundle))

    @property
    def environment(self) -> dict[str, str]:
        """The variables of any simulated Pod, and those for the API server."""
        api = {"KUBECONFIG": str(self.folder / "kubeconfig"), "PASSWORD_SECRET": secret_name(self.spec.instance)}
        return super().environment | api

    @property
    def agent_cpu_s(self) -> float:
        """The agent's CPU time so far."""
        if self.agent is None:
            return 0.0
        user, system = Path(f"/proc/{self.agent.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    @property
    def agent_memory_mib(self) -> float:
        """The agent's resident memory."""
        if self.agent is None:
            return 0.0
        pages = int(Path(f"/proc/{self.agent.pid}/statm").read_text().split()[1])
        return round(pages * os.sysconf("SC_PAGE_SIZE") / 2**20, 1)


def build_bundle(tree: Path, file: Path) -> Path:
    """Write the agent bundle of the source tree `tree` to `file`, and return `file`."""
    # Release 0.3 has its packages at the top.
    root = tree / "components" if (tree / "components").exists() else tree
    env = {**os.environ, "PYTHONPATH": isolated_python_path()}
    file.parent.mkdir(exist_ok=True)
    file.write_bytes(subprocess.check_output([sys.executable, "-c", PRINT_BUNDLE], cwd=root, env=env))
    # A real agent reads no kubeconfig, so it does not pay for PyYAML. The fake API server's kubeconfig is JSON.
    with zipfile.ZipFile(file, "a") as archive:
        archive.writestr("yaml.py", "from json import loads as safe_load")
    return file


def measure(python: str, bundle: Path) -> Cost:
    """Start the only member of a cluster, assign it all slots, and probe it as the kubelet does."""
    spec = spec_of(1, 0)
    with tempfile.TemporaryDirectory(prefix="valkey-pod-") as folder, closing(FakeApi()) as api:
        pod = BundlePod(spec, Member(0, 0), "9.1", Path(folder), new_address(), {}, python=python, bundle=bundle)
        (pod.folder / "kubeconfig").write_text(api.kubeconfig)
        api.put(path_of("v1", "secrets", NAMESPACE, system_secret_name(spec.instance)), secret_object())
        api.put(path_of("v1", "pods", NAMESPACE, pod.name), {"metadata": {"name": pod.name}})
        ends_at = time.monotonic() + DURATION_S
        pod.start()
        try:
            Poll("the start permit", DURATION_S, interval_s=0.005).until((pod.folder / "run/start/permit").exists)
            gate_s = pod.agent_cpu_s
            Poll("the server", DURATION_S, interval_s=0.05).until(pod.is_listening)
            pod.client().execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            for _ in Poll("the end of the run", ends_at - time.monotonic(), interval_s=2):
                pod.probe("/ready")
            if pod.probe("/ready")[0] != 200 or not any("watch=true" in path for _, path in api.seen):
                raise RuntimeError(f"the agent is not ready, or has not started its watches:\n{pod.log()}")
            return Cost(gate_s, pod.agent_cpu_s, pod.agent_memory_mib)
        finally:
            pod.stop()


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    ours = [sample.ours for sample in samples]
    baseline = [sample.baseline for sample in samples]
    gate = [cost.gate_s for cost in ours], [cost.gate_s for cost in baseline]
    total = [cost.total_s for cost in ours], [cost.total_s for cost in baseline]
    table = [
        Row("CPU time until the server may start", "s", *gate, max_extra=MAX_EXTRA_S),
        Row(f"CPU time of the first {DURATION_S} s", "s", *total),
    ]
    our_memory = [cost.memory_mib for cost in ours if cost.memory_mib]
    baseline_memory = [cost.memory_mib for cost in baseline if cost.memory_mib]
    if our_memory:
        table.append(Row("resident memory", "MiB", our_memory, baseline_memory, max_extra=MAX_EXTRA_MIB))
    return table


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("agent_start", __doc__)
    parser.add_argument(
        "--baseline", default=RELEASE, help="revision or release to compare with (default: %(default)s)"
    )
    parser.add_argument("--python", default=sys.executable, help="interpreter of the agents (default: this one)")
    arguments = parser.parse_args()
    samples: list[Sample] = []
    with checkout(arguments.baseline) as other, ThreadPoolExecutor() as pool:
        bundles = build_bundle(CHECKOUT, other / "ours" / "agent.pyz"), build_bundle(other, other / "agent.pyz")
        for _ in range(arguments.runs):
            samples.append(Sample(*pool.map(partial(measure, arguments.python), bundles)))
            print_sample(samples[-1])
    if arguments.keep:
        save("agent_start", samples, baseline=arguments.baseline)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
