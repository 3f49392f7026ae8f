"""The code bundles of the checkout, as the Pods would get them."""

from functools import cache
from pathlib import Path

import valkeyctl
from valkey_components.manifests.pod.code import INSTALL_DIR, SOURCE_DIR, Code
from valkeyctl.importer import DIGEST_VARIABLE, DIRECTORY_VARIABLE
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, Bundle, build, code_files
from valkeyctl.providers.bundle.bytecode import Bytecode, agent_bytecode
from valkeyctl.providers.bundle.packing import pack


@cache
def agent_bundle(file: str = BUNDLE_FILE) -> Bundle:
    """Return the bundle `file` of the running copy of `valkeyctl`, built once per process. Raises as `build`."""
    return build(Path(valkeyctl.__file__).parent, file)


def installer_command(code: Code, folder: Path) -> list[str]:
    """Create the installer's two volumes in `folder`, and return its command for them."""
    source = folder / "code-source"
    copy = folder / "code"
    source.mkdir(exist_ok=True)
    copy.mkdir(exist_ok=True)
    for name, content in pack(code_files(code.texts, code.bundle)).items():
        (source / name).write_bytes(content)
    *program, script = code.python_command()
    return [*program, script.replace(SOURCE_DIR, str(source)).replace(INSTALL_DIR, str(copy))]


def mount_bytecode(folder: Path, bytecode: Bytecode | None = None) -> dict[str, str]:
    """Write `bytecode`, by default that of the agent, to `folder`. Return the variables with which it is accepted."""
    bytecode = bytecode or agent_bytecode()
    for name, content in bytecode.parts.items():
        (folder / name).write_bytes(content)
    return {DIRECTORY_VARIABLE: str(folder), DIGEST_VARIABLE: bytecode.digest}
