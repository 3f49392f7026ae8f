"""The recording of this version's formats for the compatibility tests: `python -m dev.tools.record_release`."""

import json
import sys

import yaml

from tests.golden.render import SPECS, spec_names
from tests.releases import FOLDER, commits
from tests.releases.formats import FORMATS, frozen_names
from valkeyctl.version import VERSION


def main() -> None:
    """Write `tests/releases/<version>.json`. Idempotent. Exits with an error if that version is already released."""
    if VERSION in commits():
        raise SystemExit(
            f"error: the samples of {VERSION} cannot be recorded again\n"
            "  cause: tests/releases/commits.txt lists it as released\n"
            "  fix:   set the new version in valkeyctl/version.py"
        )
    configs = {name: yaml.safe_load((SPECS / name).read_text()) for name in spec_names()}
    samples = {name: one.write(one.value) for name, one in FORMATS.items()}
    path = FOLDER / f"{VERSION}.json"
    path.write_text(
        json.dumps({"samples": samples, "configs": configs, "names": frozen_names(configs)}, indent=1) + "\n"
    )
    sys.stdout.write(f"wrote {path}\n")


if __name__ == "__main__":
    main()
