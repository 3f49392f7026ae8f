"""The bytecode of the modules that a starting agent imports, including those of the standard library (ADR 11).

Unlike a bundle, it differs between patch releases of Python, operating systems and versions of libzstd. It must
therefore never be part of a digest that the program computes. `valkeyctl/importer.py` has the format, and reads it.
"""

import marshal
import os
import sys
import tempfile
import threading
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from importlib.util import MAGIC_NUMBER
from pathlib import Path

from valkeyctl import spawn
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.importer import PARTS
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, PACKAGE, bundle_content, read_cache, write_cache
from valkeyctl.providers.bundle.packing import compress

#: The bytes in one ConfigMap, which the API server limits to 1 MiB.
PART_BYTES = 1000 * 1024

_COMPILER = Path(__file__).with_name("compiler.py")
_CACHE = PACKAGE / "__pycache__" / "agent.bytecode"
_TIMEOUT_S = 300
#: The instances of a stack are checked concurrently, and share one result.
_COMPILING = threading.Lock()


@dataclass(frozen=True)
class Bytecode:
    """The packed `.pyc` files."""

    content: bytes = field(repr=False)

    @property
    def digest(self) -> str:
        """The SHA-256 digest, which a Pod checks."""
        return sha256(self.content).hexdigest()

    @property
    def parts(self) -> dict[str, bytes]:
        """The files of the ConfigMaps, by name."""
        return {name: self.content[index * PART_BYTES :][:PART_BYTES] for index, name in enumerate(PARTS)}


def agent_bytecode() -> Bytecode:
    """Return this machine's bytecode for the agent, from a cache on disk if possible. Raises as `compile_modules`."""
    with _COMPILING:
        return _cached_bytecode(bundle_content(BUNDLE_FILE))


@cache
def _cached_bytecode(bundle: bytes) -> Bytecode:
    key = bundle + sys.version.encode() + _COMPILER.read_bytes() + Path(__file__).read_bytes()
    if (content := read_cache(_CACHE, key)) is not None:
        return Bytecode(content)
    bytecode = pack_modules(compile_modules(bundle))
    write_cache(_CACHE, key, bytecode.content)
    return bytecode


def compile_modules(bundle: bytes) -> dict[str, bytes]:
    """Return the `.pyc` files that the agent in `bundle` needs to start. Raises ValkeyctlError if its import fails."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, BUNDLE_FILE)
        file.write_bytes(bundle)
        output = Path(directory, "modules")
        # The empty cache makes the standard library look as it does in the stock image.
        environment = {**os.environ, "PYTHONPATH": str(file), "PYTHONPYCACHEPREFIX": directory}
        # Without columns, a traceback still has its lines, and the bytecode is a sixth smaller.
        command = [sys.executable, "-B", "-P", "-S", "-X", "no_debug_ranges", str(_COMPILER), str(output)]
        try:
            result = spawn.run(command, environment, timeout_s=_TIMEOUT_S)
        except OSError as error:
            raise _compile_error(str(error)) from error
        if result.returncode:
            last_line = result.stderr.strip().rpartition("\n")[2]
            raise _compile_error(last_line or f"exit code {result.returncode}")
        return marshal.loads(output.read_bytes())  # noqa: S302 - the output of our own script


def pack_modules(modules: dict[str, bytes]) -> Bytecode:
    """Compress `.pyc` files. If they do not all fit, leave out the last ones, which the Pods then compile."""
    kept = list(modules.items())
    while len(content := MAGIC_NUMBER + compress(marshal.dumps(dict(kept)))) > len(PARTS) * PART_BYTES:
        kept = kept[: len(kept) * 9 // 10]
    return Bytecode(content)


def _compile_error(cause: str) -> ValkeyctlError:
    return ValkeyctlError(
        "cannot compile the agent",
        cause=cause,
        remedy="If the cause lies in this machine, deploy the next version of the agent from another one.",
    )
