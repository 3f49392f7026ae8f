"""Tests of the agent's bytecode: when a Pod runs it, and that it never depends on which machine runs Pulumi."""

import marshal
import os
import subprocess
import sys
from base64 import b64decode
from dataclasses import dataclass
from importlib.util import MAGIC_NUMBER, source_hash
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.bundle import agent_bundle, installer_command, mount_bytecode
from tests.unit.components.recording import Engine, declare
from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.instance import props
from valkey_components.manifests.pod.code import Code
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.importer import DIGEST_VARIABLE, PARTS
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import BYTECODE_ANNOTATION, REVISION_ANNOTATION, instance_labels
from valkeyctl.operations.inputs.props import UNKNOWN
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, Bundle, code_files, digest_of
from valkeyctl.providers.bundle.bytecode import PART_BYTES, Bytecode, agent_bytecode, compile_modules, pack_modules
from valkeyctl.providers.code import PodCodeProvider

MAIN = "valkeyctl/agent/main.py"
SOURCE = "def main():\n    print('source')\n"
CONFIG_MAPS = "/api/v1/namespaces/valkey/configmaps/"
LABELS = instance_labels("sessions")
PROVIDER = PodCodeProvider()
LAPTOP = Bytecode(b"laptop")
RUNNER = Bytecode(b"runner")


@dataclass
class Container:
    """The agent's container on an image without bytecode."""

    folder: Path
    monkeypatch: pytest.MonkeyPatch

    def run(self, main: str, variables: dict[str, str]) -> subprocess.CompletedProcess[str]:
        """Install and run the agent's bundle with `main` as its main module."""
        bundle = Bundle({**agent_bundle().files, MAIN: main}).content
        self.monkeypatch.setattr("valkeyctl.providers.bundle.archive.bundle_content", lambda _: bundle)
        self.monkeypatch.setattr("valkeyctl.providers.bundle.packing._LEVEL", 1)
        arguments = installer_command(Code("cache-agent", bundle=BUNDLE_FILE), self.folder)[1:]
        command = [sys.executable, "-X", f"pycache_prefix={os.devnull}", *arguments]
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture
def container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Container:
    return Container(tmp_path, monkeypatch)


def marked(source: bytes, code: str) -> bytes:
    """Return a `.pyc` file that claims to be compiled from `source`, but runs `code`."""
    return MAGIC_NUMBER + b"\3\0\0\0" + source_hash(source) + marshal.dumps(compile(code, "", "exec"))


@pytest.mark.parametrize(
    "fault", [None, "no digest", "forged", "missing part", "other minor version", "other source"], ids=str
)
def test_bytecode_runs_only_with_its_digest_its_python_and_its_source(container: Container, fault: str | None) -> None:
    source = b"" if fault == "other source" else SOURCE.encode()
    bytecode = pack_modules({"valkeyctl.agent.main": marked(source, SOURCE.replace("source", "bytecode"))})
    if fault == "other minor version":
        bytecode = Bytecode(b"\0\0\r\n" + bytecode.content.removeprefix(MAGIC_NUMBER))
    variables = mount_bytecode(container.folder, bytecode)
    if fault in ("no digest", "forged"):
        variables[DIGEST_VARIABLE] = LAPTOP.digest if fault == "forged" else ""
    if fault == "missing part":
        (container.folder / PARTS[-1]).unlink()
    result = container.run(SOURCE, variables)
    assert (result.stdout, result.stderr) == ("source\n" if fault else "bytecode\n", "")


def test_first_release_of_python_3_15_does_not_compile_a_module_to_find_it(container: Container) -> None:
    main = """\
import sys, zipimport
from valkeyctl.importer import Finder
def main():
    sys.version_info = (3, 15, 0)
    zipimport.zipimporter.get_filename = None  # In that release, it compiles the module.
    Finder({}).install()
    from valkeyctl.dataplane import errors
    print(sys.modules["valkeyctl.dataplane"].__file__, errors.__file__)
"""
    result = container.run(main, {})
    paths = [path.partition(f"{BUNDLE_FILE}/")[2] for path in result.stdout.split()]
    assert paths == ["valkeyctl/dataplane/__init__.py", "valkeyctl/dataplane/errors.py"], result.stderr


def test_a_module_that_another_patch_release_has_changed_is_compiled(container: Container) -> None:
    same = Path(os.__file__).with_name("colorsys.py").read_bytes()
    modules = {"colorsys": marked(same, "print('same')"), "keyword": marked(b"older", "print('changed')")}
    main = "import colorsys, keyword\ndef main():\n    print(keyword.iskeyword('if'))\n"
    assert container.run(main, mount_bytecode(container.folder, pack_modules(modules))).stdout == "same\nTrue\n"


@pytest.mark.slow
def test_no_topology_compiles_a_module_and_tracebacks_quote_the_source(container: Container) -> None:
    main = f"""\
import sys
sys.addaudithook(lambda event, args: event == "compile" and str(args[1]).endswith(".py") and print(args[1]))
{agent_bundle().files[MAIN]}
def main():
    LeaseFailover, ManualMode, SentinelMode, ReplicationAgent
    print("imported", has_bytecode(), "asyncio" in sys.modules, flush=True)
    ClusterAgent(None, None)
"""
    result = container.run(main, mount_bytecode(container.folder))
    assert result.stdout.startswith("imported True False\n"), result.stderr
    frame, line = result.stderr.partition('agent.pyz/valkeyctl/agent/topology/cluster.py", line ')[2].splitlines()[:2]
    lines = agent_bundle().files["valkeyctl/agent/topology/cluster.py"].splitlines()
    assert lines[int(frame.partition(",")[0]) - 1].strip() == line.strip()


@pytest.mark.slow
def test_a_failing_valkey_connection_imports_nothing(container: Container) -> None:
    """The imports of valkey-py that the importer defers must not resume in a failover."""
    main = """\
import socket, sys, valkey
class Paired(valkey.Connection):
    def _connect(self):
        own, self.peer = socket.socketpair()
        own.settimeout(0.01)
        return own
def main():
    before = set(sys.modules)
    for reply in (b"+OK\\r\\n", b"-LOADING\\r\\n", b"?\\r\\n", b"", None):
        connection = Paired(lib_name=None, lib_version=None)
        connection.connect()
        connection.peer.close() if reply is None else connection.peer.sendall(reply)
        try:
            print(connection.read_response())
        except valkey.ValkeyError as error:
            print(type(error).__name__)
    print(sys.modules.keys() - before)
"""
    result = container.run(main, mount_bytecode(container.folder))
    expected = ["b'OK'", "BusyLoadingError", "InvalidResponse", "TimeoutError", "ConnectionError", "set()"]
    assert result.stdout.split() == expected, result.stderr


@pytest.mark.slow
def test_paths_and_hash_seeds_do_not_change_the_bytecode(monkeypatch: pytest.MonkeyPatch) -> None:
    """A saved plan has the digest, and another runner with the same Python may apply it."""
    monkeypatch.setenv("PYTHONHASHSEED", "7")
    assert pack_modules(compile_modules(agent_bundle().content)) == agent_bytecode()


def test_modules_that_do_not_fit_are_left_out() -> None:
    modules = {str(number): Random(number).randbytes(PART_BYTES // 5) for number in range(11)}  # noqa: S311
    bytecode = pack_modules(modules)
    assert b"".join(bytecode.parts.values()) == bytecode.content
    assert PART_BYTES < len(bytecode.content) <= len(PARTS) * PART_BYTES


def use_machine(monkeypatch: pytest.MonkeyPatch, bytecode: Bytecode | None) -> None:
    """Make the provider compile `bytecode`, or with None, fail to."""

    def compiled() -> Bytecode:
        if bytecode is None:
            raise ValkeyctlError("cannot compile the agent")
        return bytecode

    monkeypatch.setattr("valkeyctl.providers.code.agent_bytecode", compiled)
    monkeypatch.setattr("valkeyctl.providers.bundle.archive.bundle_content", lambda _: b"bundle")


def check(fake: FakeApi, olds: dict[str, Any], version: str, **overrides: Any) -> dict[str, Any]:
    texts = {"probe.sh": version}
    code = {"config_map": version, "texts": texts, "digest": digest_of(code_files(texts, BUNDLE_FILE))}
    news = props(fake, family="sessions-agent", labels=LABELS, bundle=BUNDLE_FILE, **code) | overrides
    return PROVIDER.check(olds, news).inputs


def deploy(fake: FakeApi, olds: dict[str, Any], version: str) -> dict[str, Any]:
    return PROVIDER.update("id", olds, check(fake, olds, version)).outs or {}


def stored(fake: FakeApi) -> dict[str, bytes]:
    """Return the first part of the bytecode, by version."""
    return {
        path.removeprefix(CONFIG_MAPS).removesuffix(f"-{PARTS[0]}"): b64decode(item["binaryData"][PARTS[0]])
        for path, item in fake.objects.items()
        if path.endswith(PARTS[0])
    }


def test_another_machine_compiles_only_new_code(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    use_machine(monkeypatch, LAPTOP)
    state = deploy(fake, {}, "v1")
    assert (state["bytecode"], stored(fake)) == (LAPTOP.digest, {"v1": b"laptop"})

    monkeypatch.setattr("valkeyctl.providers.code.agent_bytecode", pytest.fail)
    assert not PROVIDER.diff("id", state, check(fake, state, "v1")).changes
    assert (deploy(fake, state, "v1"), stored(fake)) == (state, {"v1": b"laptop"})

    use_machine(monkeypatch, RUNNER)
    assert (deploy(fake, state, "v2")["bytecode"], stored(fake)) == (RUNNER.digest, {"v2": b"runner"})
    PROVIDER.delete("id", state)
    assert fake.objects == {}


@pytest.mark.parametrize("has_state", [True, False], ids=["revert", "adoption"])
def test_running_pods_keep_their_bytecode(fake: FakeApi, monkeypatch: pytest.MonkeyPatch, has_state) -> None:
    use_machine(monkeypatch, LAPTOP)
    state = deploy(fake, {}, "v1")
    metadata = {"labels": LABELS, "annotations": {BYTECODE_ANNOTATION: state["bytecode"]}}
    spec = {"volumes": [{"name": "code-source", "configMap": {"name": "v1"}}]}
    fake.put(path_of("v1", "pods", "valkey", "sessions-s0-0"), {"metadata": metadata, "spec": spec})

    use_machine(monkeypatch, RUNNER)
    state = deploy(fake, state, "v2") if has_state else {}
    assert (deploy(fake, state, "v1")["bytecode"], stored(fake)) == (LAPTOP.digest, {"v1": b"laptop"})


@pytest.mark.parametrize("machine", [LAPTOP, RUNNER, None], ids=["same", "other", "broken"])
def test_deleted_bytecode_keeps_its_digest(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], machine: Bytecode | None
) -> None:
    use_machine(monkeypatch, LAPTOP)
    state = deploy(fake, {}, "v1")
    fake.objects.clear()
    use_machine(monkeypatch, machine)
    assert deploy(fake, state, "v1") == state
    assert f"{CONFIG_MAPS}v1" in fake.objects
    assert stored(fake) == ({"v1": b"laptop"} if machine is LAPTOP else {})
    assert ("longer to start until the agent's code changes" in capsys.readouterr().err) == (machine is not LAPTOP)


def test_a_machine_that_cannot_compile_still_deploys(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    use_machine(monkeypatch, None)
    state = deploy(fake, {}, "v1")
    use_machine(monkeypatch, RUNNER)
    assert (deploy(fake, state, "v1")["bytecode"], stored(fake)) == ("", {})


def test_a_preview_needs_no_cluster(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    use_machine(monkeypatch, LAPTOP)
    assert check(fake, {}, "v1", kubeconfig=UNKNOWN)["bytecode"] == LAPTOP.digest


@pytest.mark.parametrize("kind", ["StatefulSet", pytest.param("Deployment", marks=pytest.mark.slow)])
def test_servers_and_jobs_get_the_digest_but_no_new_revision(monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    def annotations(digest: str) -> list[dict[str, str]]:
        monkeypatch.setattr(Engine, "bytecode", digest)
        backup = {"schedule": "never", "destination": {"pvc": {"claimName": "backups"}}}
        program = declare("cluster", workloadType=kind, backup=backup)
        jobs = [one.inputs["spec"]["jobTemplate"] for one in program.of("CronJob")]
        workloads = [program.of(kind)[0].inputs, *jobs]
        return [workload["spec"]["template"]["metadata"]["annotations"] for workload in workloads]

    first, second = annotations("first"), annotations("second")
    assert [one[BYTECODE_ANNOTATION] for one in first] == ["first"] * 4
    assert first[0][REVISION_ANNOTATION] == second[0][REVISION_ANNOTATION]
