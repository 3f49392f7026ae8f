"""The client libraries under test, and their installation from the lock files in this folder."""

import hashlib
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from dev.local.cache import cache_key, make_once
from dev.local.paths import builds_dir

HERE = Path(__file__).parent
INSTALL_TIMEOUT_S = 280
CHECK_TIMEOUT_S = 90

Command = list[str | Path]


@dataclass(frozen=True)
class Library:
    """A library, and the program that runs the loops of `workload.py` with it.

    Attributes:
        name: The name in the documentation. A trailing `+` stands for the recommended settings instead of the defaults.
        source: The path of the program, relative to this folder.
        pin: The text that precedes the library's version in its lock file.
        lacks: The way to connect that the library or its settings do not support, `sentinel` or `cluster`.
        jobs: Whether it is a job queue.
    """

    name: str
    source: str
    pin: str
    lacks: str = ""
    jobs: bool = False

    @property
    def version(self) -> str:
        folder = self.source.partition("/")[0]
        lock = {"python": "requirements.txt", "node": "package.json", "go": "go.mod", "java": "jars.sha256"}[folder]
        return re.findall(rf"{re.escape(self.pin)}(\d+\.\d+\.\d+)", (HERE / folder / lock).read_text())[0]

    def command(self) -> Command:
        """Install the library if needed, and return the command of its program."""
        folder, _, program = self.source.partition("/")
        return [*{"python": python, "node": node, "go": go, "java": java}[folder](program), self.name]


LIBRARIES = (
    Library("valkey-py", "python/with_py.py", "\nvalkey=="),
    Library("valkey-py+", "python/with_py.py", "\nvalkey=="),
    Library("redis-py", "python/with_py.py", "\nredis=="),
    Library("valkey-glide", "python/with_glide.py", "valkey-glide-sync==", lacks="sentinel"),
    Library("valkey-glide+", "python/with_glide.py", "valkey-glide-sync==", lacks="sentinel"),
    Library("Celery", "python/with_celery.py", "celery==", lacks="cluster", jobs=True),
    Library("ioredis", "node/workload.js", '"ioredis": "'),
    Library("BullMQ", "node/workload.js", '"bullmq": "', jobs=True),
    Library("go-redis", "go/workload/main.go", "go-redis/v9 v"),
    Library("Lettuce", "java/Workload.java", "lettuce-core-"),
    Library("Jedis", "java/Workload.java", "jedis-"),
    Library("Jedis+", "java/Workload.java", "jedis-", lacks="cluster"),
)


def python(program: str) -> Command:
    """Return the command of a program in `python/`. Its packages are separate: glide pins another protobuf."""
    folder = _installed(HERE / "python" / "requirements.txt", _install_python)
    return ["env", f"PYTHONPATH={folder}", sys.executable, "-S", HERE / "python" / program]


def node(program: str) -> Command:
    """Return the command of a program in `node/`."""
    return ["node", _installed(HERE / "node", _install_node) / program]


def go(program: str) -> Command:
    """Return the command of a program in `go/`."""
    return [_installed(HERE / "go", _install_go) / Path(program).parent]


def java(program: str) -> Command:
    """Return the command of a program in `java/`."""
    folder = _installed(HERE / "java", _install_java)
    return ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{folder}:{folder}/*", Path(program).stem]


def _installed(source: Path, install: Callable[[Path], None]) -> Path:
    """Return the cached folder that `install` creates from `source`, which is a file or a folder."""
    files = filter(Path.is_file, (source, *sorted(source.rglob("*"))))
    entry = builds_dir() / f"clients-{source.stem}-{cache_key((sys.version.encode(), *map(Path.read_bytes, files)))}"
    make_once(entry, lambda work_dir: install(work_dir / entry.name))
    return entry


def _install_python(folder: Path) -> None:
    install = ("pip", "install", "--python", sys.executable, "--require-hashes", "--target", folder)
    _run(sys.executable, "-m", "uv", *install, "-r", "requirements.txt", cwd=HERE / "python")


def _install_node(folder: Path) -> None:
    shutil.copytree(HERE / "node", folder)
    _run("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline", cwd=folder)


def _install_go(folder: Path) -> None:
    _run("go", "build", "-buildvcs=false", "-o", f"{folder}/", "./...", cwd=HERE / "go")


def _install_java(folder: Path) -> None:
    copy = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
    _run("mvn", "--batch-mode", "--strict-checksums", copy, f"-DoutputDirectory={folder}", cwd=HERE / "java")
    found = {f"{hashlib.sha256(jar.read_bytes()).hexdigest()}  {jar.name}" for jar in folder.iterdir()}
    assert found == set((HERE / "java" / "jars.sha256").read_text().splitlines()), "\n".join(sorted(found))
    _run(
        "javac",
        "--release",
        "25",
        "-cp",
        f"{folder}/*",
        "-d",
        folder,
        *(HERE / "java").glob("*.java"),
        cwd=HERE / "java",
    )


def _run(*command: str | Path, cwd: Path) -> None:
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_S, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
