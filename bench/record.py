"""What was measured is kept: one JSON file a measurement in `bench/results/`, with what it was measured on."""

import itertools
import json
import os
import platform
import subprocess
import time
import timeit
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

RESULTS = Path(__file__).parent / "results"


def core_ms() -> float:
    """What a fixed piece of work takes a core now: a virtual machine may be half as fast as a minute ago."""
    runs_s = timeit.repeat(lambda: sum(n & 1 for n in range(1_000_000)), timer=time.process_time, repeat=3, number=1)
    return round(min(runs_s) * 1000, 1)


def save(name: str, samples: Sequence[Any], **more: object) -> None:
    """Write the samples, dataclasses each, and whatever else belongs to them; later ones of a day are numbered."""
    RESULTS.mkdir(exist_ok=True)
    record = {
        "date": time.strftime("%Y-%m-%d"),
        "revision": _revision(),
        "machine": {"cores": os.cpu_count(), "kernel": platform.release(), "python": platform.python_version()},
        **more,
        "samples": [asdict(sample) for sample in samples],
    }
    stem = f"{name}-{record['date']}"
    paths = (RESULTS / (f"{stem}.json" if number == 1 else f"{stem}-{number}.json") for number in itertools.count(1))
    path = next(one for one in paths if not one.exists())
    path.write_text(json.dumps(record, indent=1) + "\n")
    print(f"kept in {path}")


def _revision() -> str:
    """The commit that was measured, with a plus sign where files differ from it; "" outside of a checkout."""
    command = ["git", "describe", "--always", "--dirty=+", "--exclude=*"]
    done = subprocess.run(command, cwd=RESULTS.parent, capture_output=True, text=True, check=False)
    return done.stdout.strip()
