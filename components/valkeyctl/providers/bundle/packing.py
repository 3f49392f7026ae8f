"""The form in which a ConfigMap holds a Pod's code: a bundle is compressed with zstd, to fit into 1 MiB (ADR 11).

Versions of libzstd compress the same input to different bytes. Digests and comparisons must therefore use the
unpacked files, or a laptop and a CI runner would replace each other's Pods.
"""

import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cache

import pulumi

try:
    from compression import zstd
except ImportError as error:
    raise pulumi.RunError(
        "cannot compress the agent bundle\n"
        f"  cause: {sys.executable} was built without the module compression.zstd\n"
        "  fix:   Use another build of Python, or install libzstd's headers (libzstd-dev) and build it again."
    ) from error

#: The suffix that a bundle's key in the ConfigMap adds to its file name.
COMPRESSED_SUFFIX = ".zst"
#: The most bytes that a bundle is decompressed to. The ConfigMap may be forged, and its digest is checked afterward.
MAX_BUNDLE_BYTES = 7 * 1024 * 1024

_BUNDLE_SUFFIX = ".pyz"
#: Level 19 is 10% smaller, but takes an update over a second longer.
_LEVEL = 12


@cache
def compress(bundle: bytes) -> bytes:
    """Return the compressed form of a `.pyz` file, or of bytecode."""
    return zstd.compress(bundle, _LEVEL)


def pack(files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the data of the ConfigMap that holds `files`."""
    return dict(
        (name + COMPRESSED_SUFFIX, compress(content)) if name.endswith(_BUNDLE_SUFFIX) else (name, content)
        for name, content in files.items()
    )


def unpack(data: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the files that an installer would read from a ConfigMap. A bundle that it could not read is left out."""
    files: dict[str, bytes] = {}
    for key, content in data.items():
        if key.endswith(_BUNDLE_SUFFIX + COMPRESSED_SUFFIX):
            with suppress(zstd.ZstdError):
                name = key.removesuffix(COMPRESSED_SUFFIX)
                files[name] = zstd.ZstdDecompressor().decompress(content, MAX_BUNDLE_BYTES)
        elif not key.endswith(_BUNDLE_SUFFIX):
            files[key] = content
    return files
