"""The CPU time of a starting agent, and of a starting Job.

Each runs its container's command, on a Python without bytecode of its own. The agent has a real server and a fake API
server.
"""

import os
import resource
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from dev.bench.record import argument_parser, print_sample, save
from dev.bench.table import Row, report
from tests.agent.pods import NAMESPACE, Pod
from tests.dataplane.cluster_helpers import spec_of
from tests.dataplane.servers import new_address
from tests.support.bundle import installer_command, mount_bytecode
from tests.support.passwords import secret_object
from tests.unit.kube.fake_api import FakeApi
from valkey_components.manifests.pod.code import Code, job_code, server_code
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import secret_name, system_secret_name

TIMEOUT_S = 60
#: A real agent reads no kubeconfig, so it does not pay for PyYAML. The fake API server's kubeconfig is JSON.
YAML_STUB = """\
import sys
yaml = sys.modules["yaml"] = type(sys)("yaml")
yaml.CSafeLoader = None
yaml.load = lambda text, _: __import__("json").loads(text)
"""


@dataclass(frozen=True)
class Sample:
    """The CPU time of an agent when it has permitted the server's start, and of a Job that only prints its usage."""

    gate_s: float
    gate_without_bytecode_s: float
    job_s: float
    job_without_bytecode_s: float


@dataclass(kw_only=True)
class BundlePod(Pod):
    """A simulated Pod whose agent runs as in the default image."""

    python: str
    bytecode: Mapping[str, str]

    @property
    def agent_command(self) -> tuple[str, ...]:
        """The container's command."""
        *program, script = container_command(self.python, server_code(self.spec.instance), self.folder)
        return (*program, YAML_STUB + script)

    @property
    def environment(self) -> dict[str, str]:
        """The variables of any simulated Pod, and those for the API server and the bytecode."""
        api = {"KUBECONFIG": str(self.folder / "kubeconfig"), "PASSWORD_SECRET": secret_name(self.spec.instance)}
        return super().environment | api | dict(self.bytecode)

    @property
    def agent_cpu_s(self) -> float:
        """The agent's CPU time so far."""
        if self.agent is None:
            return 0.0
        user, system = Path(f"/proc/{self.agent.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def container_command(python: str, code: Code, folder: Path) -> list[str]:
    """Return the installer's command, with a bytecode cache that can be neither read nor written."""
    return [python, "-X", f"pycache_prefix={os.devnull}", *installer_command(code, folder)[1:]]


def gate_cpu_s(python: str, bytecode: Mapping[str, str]) -> float:
    """Start the only member of a cluster, and wait until its agent permits the start of the server."""
    spec = spec_of(1, 0)
    with tempfile.TemporaryDirectory(prefix="valkey-pod-") as folder, closing(FakeApi()) as api:
        pod = BundlePod(spec, Member(0, 0), "9.1", Path(folder), new_address(), {}, python=python, bytecode=bytecode)
        (pod.folder / "kubeconfig").write_text(api.kubeconfig)
        api.put(path_of("v1", "secrets", NAMESPACE, system_secret_name(spec.instance)), secret_object())
        api.put(path_of("v1", "pods", NAMESPACE, pod.name), {"metadata": {"name": pod.name}})
        pod.start()
        try:
            Poll("the start permit", TIMEOUT_S, interval_s=0.005).until((pod.folder / "run/start/permit").exists)
            return pod.agent_cpu_s
        finally:
            pod.stop()


def job_cpu_s(python: str, bytecode: Mapping[str, str]) -> float:
    """Run a Job that installs and imports its code, and then exits."""
    with tempfile.TemporaryDirectory(prefix="valkey-job-") as folder:
        command = [*container_command(python, job_code("bench"), Path(folder)), "--help"]
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run(command, env=bytecode, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S, check=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return round(after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, 2)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples."""
    return [
        Row("CPU time until the server may start", "s", [sample.gate_s for sample in samples]),
        Row("the same without bytecode", "s", [sample.gate_without_bytecode_s for sample in samples]),
        Row("CPU time of a Job's start", "s", [sample.job_s for sample in samples]),
        Row("a Job's without bytecode", "s", [sample.job_without_bytecode_s for sample in samples]),
    ]


def main() -> int:
    """Run the benchmark."""
    parser = argument_parser("agent_start", __doc__)
    parser.add_argument("--python", default=sys.executable, help="interpreter of the agent (default: this one)")
    arguments = parser.parse_args()
    samples: list[Sample] = []
    with tempfile.TemporaryDirectory(prefix="valkey-bytecode-") as folder:
        bytecode = mount_bytecode(Path(folder))
        for _ in range(arguments.runs):
            sample = Sample(
                gate_s=gate_cpu_s(arguments.python, bytecode),
                gate_without_bytecode_s=gate_cpu_s(arguments.python, {}),
                job_s=job_cpu_s(arguments.python, bytecode),
                job_without_bytecode_s=job_cpu_s(arguments.python, {}),
            )
            samples.append(sample)
            print_sample(samples[-1])
    if arguments.keep:
        save("agent_start", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
