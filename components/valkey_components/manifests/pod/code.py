"""The code that a Pod runs, and the volumes and commands that bind it to the Pod template (ADR 11).

The code comes from an immutable ConfigMap, which could still be deleted and recreated. One container of each Pod, the
*installer*, therefore checks the files against the digest in its own command, and copies them to an emptyDir. All
containers, probes and hooks run that copy.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from valkeyctl import importer
from valkeyctl.kube.labels import BYTECODE_ANNOTATION, CODE_VOLUME, agent_name, backup_name, bytecode_name
from valkeyctl.operations.inputs.agent_image import MIN_PYTHON, REQUIREMENT
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, JOB_BUNDLE_FILE, code_files, digest_of
from valkeyctl.providers.bundle.packing import COMPRESSED_SUFFIX, MAX_BUNDLE_BYTES

from .memory_volume import memory_volume

if TYPE_CHECKING:
    from pulumi_kubernetes.core.v1 import EnvVarArgsDict, VolumeArgsDict, VolumeMountArgsDict

#: Unbuffered output, isolated from PYTHON* variables, and no site-packages, which would only slow the start.
PYTHON = ("python", "-u", "-I", "-S")
#: The paths of the ConfigMap and of the copy in the installer.
SOURCE_DIR = "/opt/valkey-source"
INSTALL_DIR = "/opt/valkey-code"
#: The path of the copy in a server or Sentinel container, which cannot write it.
SCRIPT_DIR = "/etc/valkey"
_COPY_VOLUME = "code"
INSTALLER_MOUNTS: tuple[VolumeMountArgsDict, ...] = (
    {"name": CODE_VOLUME, "mount_path": SOURCE_DIR, "read_only": True},
    {"name": _COPY_VOLUME, "mount_path": INSTALL_DIR},
)
SCRIPT_MOUNT: VolumeMountArgsDict = {"name": _COPY_VOLUME, "mount_path": SCRIPT_DIR, "read_only": True}
#: The server's `/etc/hosts` in a replication group. It is next to the copy, which only the agent can write.
HOSTS_FILE = f"{INSTALL_DIR}/hosts"
HOSTS_MOUNT: VolumeMountArgsDict = {**SCRIPT_MOUNT, "mount_path": "/etc/hosts", "sub_path": "hosts"}
_BYTECODE_VOLUME = "code-bytecode"
BYTECODE_MOUNT: VolumeMountArgsDict = {"name": _BYTECODE_VOLUME, "mount_path": importer.DIRECTORY, "read_only": True}
#: `PodCode.with_bytecode` adds the annotation. Without it, the variable is empty, and the Pod compiles its sources.
BYTECODE_DIGEST: EnvVarArgsDict = {
    "name": importer.DIGEST_VARIABLE,
    "value_from": {"field_ref": {"api_version": "v1", "field_path": f"metadata.annotations['{BYTECODE_ANNOTATION}']"}},
}

_SERVER_SCRIPTS = ("cli.sh", "memory.sh", "prestop.sh", "probe.sh", "repair.sh", "start.sh", "watchdog.sh")
_SENTINEL_SCRIPTS = ("sentinel.sh", "sentinel_names.sh", "sentinel_probe.sh", "sentinel_tls.sh")

# Both installers compute `digest_of`, and mark a complete copy with `.verified`.
#
# The kernel drops a signal for PID 1 that has no handler, so a Pod that is deleted while it starts would stay for its
# whole grace period. The handler precedes every import that must be compiled. With exit code 0, a Job would succeed.
# The script itself must parse on an older Python, so that it can name the requirement.
_PYTHON_INSTALLER = """\
import _signal, os, sys, zipimport
_signal.signal(_signal.SIGTERM, lambda *_: os._exit(143))
if sys.version_info < {min_python}:
    sys.exit("This image has Python " + sys.version.split()[0] + ". `agent.image` {requirement}.")
sys.dont_write_bytecode = True
def install(source, copy):
    from compression.zstd import ZstdDecompressor, ZstdError
    from hashlib import sha256
    def read(name):
        if name != "{entry}":
            return open(source + name, "rb").read()
        return ZstdDecompressor().decompress(open(source + name + "{suffix}", "rb").read(), {max_bytes})
    try:
        files = {{name: read(name) for name in "{files}".split()}}
    except (OSError, ZstdError):
        files = {{}}
    listing = "".join(sha256(content).hexdigest() + "  " + n + "\\n" for n, content in files.items())
    if sha256(listing.encode()).hexdigest() != "{digest}":
        sys.exit("{error}")
    for name, content in (*files.items(), (".verified", b"")):
        with open(copy + name, "wb") as file:
            file.write(content)
if not os.path.exists("{copy}/.verified"):
    install("{source}/", "{copy}/")
sys.path.insert(0, "{copy}/{entry}")
__loader__ = zipimport.zipimporter(sys.path[0])
exec(__loader__.get_code("__main__"))
"""
# It checks the copy, because the kubelet could replace the source between a check and `cp`.
_SHELL_INSTALLER = """\
set -e
if [ ! -e {copy}/.verified ]; then
  files="{files}"
  mkdir -p {copy}/.new
  cd {copy}/.new
  for file in $files; do cp -f {source}/$file . || :; done
  [ "$(sha256sum $files | sha256sum)" = "{digest}  -" ] || {{ echo '{error}' >&2; exit 1; }}
  mv -f $files ..
  : >../.verified
fi
exec sh {copy}/{entry}
"""


@dataclass(frozen=True)
class Code:
    """One version of the code of one kind of Pod.

    Attributes:
        family: The name that the ConfigMaps of all versions share.
        scripts: The shell scripts, by file name.
        bundle: The file name of the Python bundle, if there is one.
        settings: Configuration files that get the same protection, by file name.
    """

    family: str
    scripts: Mapping[str, str] = field(default_factory=dict[str, str], hash=False)
    bundle: str | None = None
    settings: Mapping[str, str] = field(default_factory=dict[str, str], hash=False)

    @property
    def texts(self) -> dict[str, str]:
        """All files except the bundle, by name."""
        return {**self.scripts, **self.settings}

    @cached_property
    def digest(self) -> str:
        """The SHA-256 digest of all files."""
        return digest_of(code_files(self.texts, self.bundle))

    @cached_property
    def version(self) -> str:
        """A short digest without the settings. A rollout that changes it waits after its first Pod."""
        return digest_of(code_files(self.scripts, self.bundle))[:16]

    @property
    def config_map(self) -> str:
        """The name of the ConfigMap."""
        return f"{self.family}-{self.digest[:16]}"

    @property
    def volumes(self) -> list[VolumeArgsDict]:
        """The volumes of the ConfigMap and of the copy."""
        return [
            {"name": CODE_VOLUME, "config_map": {"name": self.config_map}},
            # In memory, so that a power loss cannot leave a partial copy that is marked as verified.
            memory_volume(_COPY_VOLUME, files=16, content_bytes=MAX_BUNDLE_BYTES),
        ]

    @property
    def bytecode_volume(self) -> VolumeArgsDict:
        """The volume of the agent's bytecode. Its ConfigMaps are optional, because a Pod also starts without them."""
        names = [bytecode_name(self.config_map, part) for part in importer.PARTS]
        return {
            "name": _BYTECODE_VOLUME,
            "projected": {"sources": [{"config_map": {"name": name, "optional": True}} for name in names]},
        }

    def python_command(self) -> list[str]:
        """Return the command of an installer that then runs the bundle.

        The bundle calls `main` in `valkeyctl/agent/main.py`, or in a Job `main` in `valkeyctl/backup/main.py`.
        """
        return [*PYTHON, "-c", self._installer(_PYTHON_INSTALLER, self.bundle)]

    def shell_command(self, script: str) -> list[str]:
        """Return the command of an installer that then runs `script`."""
        return ["sh", "-c", self._installer(_SHELL_INSTALLER, script)]

    def _installer(self, template: str, entry: str | None) -> str:
        return template.format(
            files=" ".join(sorted(code_files(self.texts, self.bundle))),
            digest=self.digest,
            error=f"ConfigMap {self.config_map} does not match its digest. Run `pulumi up`, then delete this Pod.",
            source=SOURCE_DIR,
            copy=INSTALL_DIR,
            entry=entry,
            suffix=COMPRESSED_SUFFIX,
            max_bytes=MAX_BUNDLE_BYTES,
            min_python=MIN_PYTHON,
            requirement=REQUIREMENT,
        )


def command_after_install(directory: str, script: str) -> list[str]:
    """Return a command that waits for the installer, and then runs `script` from the copy in `directory`."""
    wait = f"trap 'exit 143' TERM; until [ -e {directory}/.verified ]; do sleep 0.1; done"
    return ["sh", "-c", f"{wait}; exec sh {directory}/{script}"]


def server_code(instance: str) -> Code:
    """Return the agent and the server's scripts, which are the same for all topologies."""
    return Code(agent_name(instance), {name: _read_script(name) for name in _SERVER_SCRIPTS}, BUNDLE_FILE)


def job_code(instance: str) -> Code:
    """Return the code of the Jobs. It is separate, so that a change to it replaces no server.

    It has no bytecode of its own. The Jobs mount that of the agent, which covers most of their imports.
    """
    return Code(backup_name(instance), bundle=JOB_BUNDLE_FILE)


def sentinel_code(set_name: str, settings: Mapping[str, str]) -> Code:
    """Return the Sentinels' scripts with their `settings`, which can name a script to run, and contain the ACL."""
    return Code(set_name, {name: _read_script(name) for name in _SENTINEL_SCRIPTS}, settings=settings)


def _read_script(name: str) -> str:
    """Return a script without its comment lines and blank lines, so that editing them replaces no Pod."""
    lines = (Path(__file__).parents[2] / "scripts" / name).read_text("utf-8").splitlines()
    return "".join(f"{line}\n" for line in lines if line.strip() and not line.lstrip().startswith("#"))
