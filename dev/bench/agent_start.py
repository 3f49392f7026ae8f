"""The CPU time of a starting agent.

The agent runs from its bundle, next to a real server and a fake API server, and without bytecode for the standard
library.
"""

import os
import sys
import tempfile
import zipfile
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import valkeyctl
from dev.bench.record import argument_parser, print_sample, save
from dev.bench.table import Row, report
from tests.agent.pods import NAMESPACE, Pod
from tests.dataplane.cluster_helpers import spec_of
from tests.dataplane.servers import new_address
from tests.support.passwords import secret_object
from tests.unit.kube.fake_api import FakeApi
from valkey_components.manifests.pod.code import PYTHON
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import secret_name, system_secret_name
from valkeyctl.providers.bundle.archive import build

TIMEOUT_S = 60


@dataclass(frozen=True)
class Sample:
    """The CPU time of an agent when it has permitted the server's start."""

    gate_s: float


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


def build_bundle(file: Path) -> Path:
    """Write the agent bundle to `file`, and return `file`."""
    file.write_bytes(build(Path(valkeyctl.__file__).parent).content)
    # A real agent reads no kubeconfig, so it does not pay for PyYAML. The fake API server's kubeconfig is JSON.
    with zipfile.ZipFile(file, "a") as archive:
        archive.writestr("yaml.py", "import json\nCSafeLoader = None\ndef load(text, _): return json.loads(text)")
    return file


def measure(python: str, bundle: Path) -> Sample:
    """Start the only member of a cluster, and wait until its agent permits the start of the server."""
    spec = spec_of(1, 0)
    with tempfile.TemporaryDirectory(prefix="valkey-pod-") as folder, closing(FakeApi()) as api:
        pod = BundlePod(spec, Member(0, 0), "9.1", Path(folder), new_address(), {}, python=python, bundle=bundle)
        (pod.folder / "kubeconfig").write_text(api.kubeconfig)
        api.put(path_of("v1", "secrets", NAMESPACE, system_secret_name(spec.instance)), secret_object())
        api.put(path_of("v1", "pods", NAMESPACE, pod.name), {"metadata": {"name": pod.name}})
        pod.start()
        try:
            Poll("the start permit", TIMEOUT_S, interval_s=0.005).until((pod.folder / "run/start/permit").exists)
            return Sample(pod.agent_cpu_s)
        finally:
            pod.stop()


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples."""
    return [Row("CPU time until the server may start", "s", [sample.gate_s for sample in samples])]


def main() -> int:
    """Run the benchmark."""
    parser = argument_parser("agent_start", __doc__)
    parser.add_argument("--python", default=sys.executable, help="interpreter of the agent (default: this one)")
    arguments = parser.parse_args()
    samples: list[Sample] = []
    with tempfile.TemporaryDirectory(prefix="valkey-bundle-") as folder:
        bundle = build_bundle(Path(folder) / "agent.pyz")
        for _ in range(arguments.runs):
            samples.append(measure(arguments.python, bundle))
            print_sample(samples[-1])
    if arguments.keep:
        save("agent_start", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
