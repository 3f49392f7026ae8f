"""Regeneration of the golden manifests: `python -m tests.golden`."""

import sys

from tests.golden.render import MANIFESTS, render, spec_names, stale_manifests


def main() -> None:
    """Write every manifest that has changed, and delete the manifests that have no spec."""
    MANIFESTS.mkdir(exist_ok=True)
    for name in spec_names():
        path, text = MANIFESTS / name, render(name)
        if not path.exists() or path.read_text() != text:
            path.write_text(text)
            sys.stdout.write(f"wrote {path}\n")
    for path in stale_manifests():
        path.unlink()
        sys.stdout.write(f"deleted {path}\n")


if __name__ == "__main__":
    main()
