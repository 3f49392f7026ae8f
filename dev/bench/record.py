"""Command-line options and result files that all benchmarks share."""

import argparse
import json
import os
import platform
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from valkeyctl.version import VERSION

RESULTS = Path(__file__).parent / "results"
CURRENT_RELEASE = VERSION.partition(".dev")[0]
"""The release that the working tree is, or will become."""


def argument_parser(benchmark: str, description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the options `--runs` and `--keep`."""
    parser = argparse.ArgumentParser(
        prog=f"python -m dev.bench.{benchmark}",
        description=description,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--runs", type=int, default=3, help="number of repetitions (default: %(default)s)")
    parser.add_argument("--keep", action="store_true", help=f"overwrite dev/bench/results/{benchmark}.json")
    return parser


def parse_shapes(text: str) -> list[tuple[int, int]]:
    """Parse a list such as `3x1,6x1` into (shards, replicas per shard) pairs."""
    return [(int(shards), int(replicas)) for shards, replicas in (shape.split("x") for shape in text.split(","))]


def core_ms() -> float:
    """Return the CPU time of a fixed loop in milliseconds, as the best of three attempts.

    The speed of a virtual machine can halve for minutes, so samples record this value for comparison.
    """
    attempts: list[float] = []
    for _ in range(3):
        started = time.process_time()
        sum(number & 1 for number in range(1_000_000))
        attempts.append(time.process_time() - started)
    return round(min(attempts) * 1000, 1)


def print_sample(sample: Any) -> None:
    """Print a sample (a dataclass) as one line of JSON, so that it survives a failure later in the run."""
    print(json.dumps(asdict(sample)), flush=True)


def save(benchmark: str, samples: Sequence[Any], **extra: object) -> None:
    """Overwrite `results/<benchmark>.json` with the samples (dataclasses) and the conditions of the run."""
    result = {
        "date": time.strftime("%Y-%m-%d"),
        "release": CURRENT_RELEASE,
        "revision": _revision(),
        "arguments": sys.argv[1:],
        "machine": {
            "cores": os.cpu_count(),
            "kernel": platform.release(),
            "python": platform.python_version(),
            "load_average_5m": round(os.getloadavg()[1], 1),
        },
        **extra,
        "samples": [asdict(sample) for sample in samples],
    }
    path = RESULTS / f"{benchmark}.json"
    path.write_text(json.dumps(result, indent=1) + "\n")
    print(f"saved {path}")


def saved_samples[Sample](benchmark: str, kind: type[Sample]) -> list[Sample]:
    """Return the samples that this release has saved. A file names one release, so older ones would appear new."""
    path = RESULTS / f"{benchmark}.json"
    result: dict[str, Any] = json.loads(path.read_text()) if path.exists() else {}
    return [kind(**fields) for fields in result["samples"]] if result.get("release") == CURRENT_RELEASE else []


def _revision() -> str | None:
    """Return the current commit, or None outside a Git checkout.

    `+` is appended if tracked files are modified. Saved results do not count, so one benchmark can follow another.
    """
    commit = _git("rev-parse", "--short", "HEAD")
    modified = _git("status", "--porcelain", "--untracked-files=no", "--", ":/", ":!.")
    if not commit:
        return None
    return f"{commit}+" if modified else commit


def _git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=RESULTS, capture_output=True, text=True, check=False).stdout.strip()
