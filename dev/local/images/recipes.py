"""Contents and runtime configuration of each image.

Each image is built from Debian packages and named after the public image that it replaces, so a stack configuration
works unchanged without a registry. Tags are derived from the version actually installed. Valkey images also get the
public tag, so that a configuration that pins it finds an image.

An image may lack what the public one has, but must not offer a Pod more: no further program, variable or writable
directory. `docs/tested.md` lists the differences that remain.

The `repr` of a recipe is part of the image's cache key. Renaming a class or field here rebuilds all images.
"""

import re
from dataclasses import dataclass, field, replace
from pathlib import Path

from ..toolchain import host_tools, rclone
from ..toolchain.recipes import PAUSE
from ..toolchain.recipes import Recipe as Tool

_SYSTEM_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# A shell, the utilities that startup and probe scripts use, and the standard Debian directories.
_BASE = ("base-files", "coreutils", "dash", "findutils", "grep", "libc-bin", "sed")
# What the maintainer scripts of those packages would do.
_BASE_SETUP = "rm -rf /var/run; ln -s /run /var/run; cp /usr/share/libc-bin/nsswitch.conf /etc"
# The Valkey package depends on one of several sysusers implementations. This one has the fewest dependencies.
_VALKEY = ("valkey-tools", "systemd-standalone-sysusers")
# Debian's valkey-check-rdb is the server, which decides by its own name what to do.
_VALKEY_SETUP = f"""{_BASE_SETUP}
mkdir -p /usr/local/bin; cd /usr/local/bin
mv /usr/bin/valkey-* .; mv valkey-check-rdb valkey-server
for name in check-aof check-rdb sentinel; do ln -sf valkey-server valkey-$name; done
rm /usr/bin/systemd-*"""
_PYTHON_SETUP = f"""{_BASE_SETUP}
cat /usr/share/ca-certificates/mozilla/*.crt >/etc/ssl/certs/ca-certificates.crt"""
_COMPILE = "python3.15 -m compileall -q --invalidation-mode unchecked-hash /usr/lib/python3.15"
VALKEY_USER = 999
#: The Debian release that has each minor version of Valkey.
VALKEY_SUITES = {"9.1": "forky", "8.1": "trixie"}
#: The same for Python.
_PYTHON_SUITES = {"3.15": "forky", "3.13": "trixie"}


@dataclass(frozen=True)
class Debian:
    """An image source: packages of one Debian release, extracted with their dependencies."""

    suite: str
    packages: tuple[str, ...]
    setup: tuple[str, ...] = ()
    """Command to run in the image afterward, as a Dockerfile's RUN would."""
    only: tuple[str, ...] = ()
    """If set, the names of the only files and links to keep."""


@dataclass(frozen=True)
class Program:
    """An image source: one static binary, built from a tool recipe."""

    tool: Tool


@dataclass(frozen=True)
class Rclone:
    """An image source: the rclone of `toolchain.rclone`, at its path in the public image, on top of Debian packages."""

    base: Debian


@dataclass(frozen=True)
class HostPrograms:
    """An image source: programs of the host, in /usr/local/bin, on top of Debian packages. It is never pulled."""

    base: Debian
    programs: tuple[Path, ...]


@dataclass(frozen=True)
class File:
    """A file, symbolic link or directory to add on top of the packages."""

    path: str
    content: str = ""
    mode: int = 0o644
    owner: int = 0
    target: str | None = None
    """Target path, if this is a symbolic link."""
    folder: bool = False


@dataclass(frozen=True)
class Config:
    """Runtime configuration of an image, as set by Dockerfile instructions. `folder` is WORKDIR."""

    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    environment: tuple[str, ...] = (_SYSTEM_PATH,)
    ports: tuple[str, ...] = ()
    user: str = ""
    folder: str = ""


@dataclass(frozen=True)
class Recipe:
    """Instructions for pulling or building one image."""

    name: str
    """Short name for progress output and the archive file."""
    repository: str
    """Fully qualified repository, e.g. "docker.io/valkey/valkey"."""
    tag: str
    """Tag of the public image, which is pulled if the registry is reachable."""
    source: Debian | HostPrograms | Program | Rclone
    config: Config
    files: tuple[File, ...] = ()
    ask_version: tuple[str, ...] = ()
    """Command that prints the installed version when run in the image. If empty, `tag` is used as the version."""
    stands_for_tag: bool = False
    """Whether to apply `tag` even if the image contains a different release."""
    tags: tuple[str, ...] = field(default=("{version}",))
    """Tag templates, with the placeholders {version} (9.1.2) and {minor} (9.1)."""

    def tags_of(self, version: str) -> tuple[str, ...]:
        minor = ".".join(version.split(".")[:2])
        return tuple(pattern.format(version=version, minor=minor) for pattern in self.tags)

    def refs_of(self, version: str) -> tuple[str, ...]:
        """Return the references for an image that contains `version`.

        Includes the public tag if `stands_for_tag` is set, because Debian may ship a different patch release than the
        one that a configuration pins.
        """
        tags = dict.fromkeys((*self.tags_of(version), *((self.tag,) if self.stands_for_tag else ())))
        return tuple(f"{self.repository}:{tag}" for tag in tags)

    @property
    def public_ref(self) -> str:
        return f"{self.repository}:{self.tag}"


def version_in(text: str) -> str:
    """Return the first x.y.z version in the text. Raises ValueError if there is none."""
    found = re.search(r"\d+\.\d+\.\d+", text)
    if found is None:
        raise ValueError(f"no version in {text!r}")
    return found.group()


def _users(*named: tuple[str, int, str]) -> tuple[File, ...]:
    users = (("root", 0, "/root"), *named, ("nobody", 65534, "/nonexistent"))
    passwd = "".join(f"{name}:x:{number}:{number}:{name}:{home}:/usr/sbin/nologin\n" for name, number, home in users)
    group = "".join(f"{name}:x:{number}:\n" for name, number, _ in users)
    return (File("etc/passwd", passwd.replace("/root:/usr/sbin/nologin", "/root:/bin/sh")), File("etc/group", group))


_ENTRYPOINT = """#!/bin/sh
# Options or a configuration file alone mean the server; anything else is the command to run.
case "${1:-}" in
  -* | *.conf) set -- valkey-server "$@" ;;
esac
exec "$@"
"""


def _valkey_packages(minor: str) -> Debian:
    return Debian(VALKEY_SUITES[minor], (*_BASE, *_VALKEY), ("sh", "-ec", _VALKEY_SETUP))


def _valkey(tag: str, previous: str) -> Recipe:
    """Return the recipe for a pinned tag. `previous` is the tag that the last release pins, for the upgrade test."""
    minor = ".".join(tag.split(".")[:2])
    return Recipe(
        name=f"valkey-{minor}",
        repository="docker.io/valkey/valkey",
        tag=tag,
        source=_valkey_packages(minor),
        config=Config(
            entrypoint=("docker-entrypoint.sh",),
            command=("valkey-server",),
            ports=("6379/tcp",),
            folder="/data",
        ),
        files=(
            *_users(("valkey", VALKEY_USER, "/home/valkey")),
            File("data", mode=0o755, owner=VALKEY_USER, folder=True),
            File("usr/local/bin/docker-entrypoint.sh", _ENTRYPOINT, mode=0o755),
        ),
        ask_version=("valkey-server", "--version"),
        tags=("{version}", "{minor}", previous),
        stands_for_tag=True,
    )


def _python(name: str, repository: str, tag: str, tags: tuple[str, ...], setup: str = "") -> Recipe:
    minor = ".".join(tag.removesuffix("-slim").split(".")[:2])
    program = f"python{minor}"
    return Recipe(
        name=name,
        repository=repository,
        tag=tag,
        source=Debian(
            _PYTHON_SUITES[minor],
            (*_BASE, "ca-certificates", program, "tzdata"),
            ("sh", "-ec", f"{_PYTHON_SETUP}\n{setup}"),
        ),
        config=Config(command=("python3",)),
        files=(
            *_users(),
            *(File(f"usr/local/bin/{link}", target=f"/usr/bin/{program}") for link in ("python", "python3")),
        ),
        ask_version=(program, "--version"),
        stands_for_tag=tag.count(".") == 2,
        tags=tags,
    )


ALL = (
    _valkey("9.1.5", previous="9.1.2"),
    _valkey("8.1.13", previous="8.1.8"),
    _python("python-3.15", "docker.io/library/python", "3.15.2-slim", ("{minor}-slim", "{version}-slim")),
    # The upgrade tests deploy earlier releases, with their default.
    _python("python-3.13", "docker.io/library/python", "3.13-slim", ("{minor}-slim", "{version}-slim")),
    # The public image has no bytecode, so each Pod spends a second or more compiling its imports. Most tests use this
    # precompiled image instead. Its second tag does not reveal that it is not a Valkey.
    _python("python-3.15-bytecode", "localhost/python", "3.15", ("{minor}", "unversioned"), _COMPILE),
    Recipe(
        name="redis-exporter",
        repository="docker.io/oliver006/redis_exporter",
        tag="v1.99.0",
        # The public image has only a static program and CA certificates. Debian's program needs the C library.
        source=Debian(
            "forky",
            ("base-files", "prometheus-redis-exporter", "systemd-standalone-sysusers"),
            only=("prometheus-redis-exporter", "libc.so.6", "ld-linux*", "lib", "lib64"),
        ),
        config=Config(entrypoint=("/redis_exporter",), ports=("9121/tcp",), user="59000:59000"),
        files=(File("redis_exporter", target="/usr/bin/prometheus-redis-exporter"),),
        ask_version=("prometheus-redis-exporter", "--version"),
        tags=("v{version}", "v1.86.0"),  # The upgrade tests deploy the previous release, with its default.
        stands_for_tag=True,
    ),
    Recipe(
        name="rclone",
        repository="docker.io/rclone/rclone",
        tag="1.76.1",
        # The public image is Alpine Linux, whose shell and utilities are BusyBox.
        source=Rclone(Debian("trixie", ("base-files", "busybox"), ("/usr/bin/busybox", "--install", "-s", "/usr/bin"))),
        config=Config(entrypoint=("rclone",), environment=(_SYSTEM_PATH, "XDG_CONFIG_HOME=/config"), folder="/data"),
        files=(*_users(), File("data", mode=0o755, folder=True)),
        tags=(rclone.VERSION,),
        stands_for_tag=True,
    ),
    Recipe(
        name="pause",
        repository="registry.k8s.io/pause",
        tag="3.10",
        source=Program(PAUSE),
        config=Config(entrypoint=("/pause",), user="65535:65535"),
    ),
)


def with_valkey(build: host_tools.ValkeyBuild | None) -> tuple[Recipe, ...]:
    """Return `ALL`, in which `build` supplies the image of its minor version, in place of any package."""
    if build is None:
        return ALL
    name = f"valkey-{build.minor}"
    newest = max(VALKEY_SUITES, key=lambda minor: tuple(map(int, minor.split("."))))
    by_name = {recipe.name: recipe for recipe in ALL}
    unpackaged = replace(by_name[f"valkey-{newest}"], name=name, tag=build.version, tags=("{version}", "{minor}"))
    # The newest packages supply the libraries, because a program also runs with a newer C library than its own.
    source = HostPrograms(_valkey_packages(newest), tuple(build.folder / one for one in host_tools.VALKEY_PROGRAMS))
    by_name[name] = replace(by_name.get(name, unpackaged), source=source)
    return tuple(by_name.values())
