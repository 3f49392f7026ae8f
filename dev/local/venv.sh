#!/bin/sh
# Create or update .venv from constraints.txt, verifying every download by its hash. Does nothing if .venv is up to
# date, and completes an interrupted installation.
set -eu
cd "$(dirname "$0")/../.."

is_recent() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; }
version_of() { "$1" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null; }

# Most systems keep their own version as `python3`, and install a newer one only under its full name.
if is_recent python3; then
  python=python3
elif is_recent python3.15; then
  python=python3.15
else
  echo "error: Python 3.15 or newer is required, but python3 is $(python3 --version 2>&1)" >&2
  echo "  fix:   put python3.15, or a newer python3, on PATH" >&2
  exit 1
fi
version=$(version_of $python)

# macOS has only shasum.
checksum=$(sha256sum <constraints.txt 2>/dev/null || shasum -a 256 <constraints.txt)
# The last word names the installation method. Change it to force a reinstall.
want="$version $checksum editable"
if [ "$(cat .venv/.made-from 2>/dev/null || true)" = "$want" ]; then
  exit 0
fi
echo "  installing the Python environment in .venv …" >&2
# Serialize runs: two concurrent installations would delete each other's files.
exec 9<constraints.txt
if command -v flock >/dev/null; then flock 9 || true; fi
if [ "$(cat .venv/.made-from 2>/dev/null || true)" = "$want" ]; then
  exit 0
fi
if ! $python -c 'import ensurepip, venv' 2>/dev/null; then
  # Debian ships these two modules in a separate package.
  if [ "$(id -u)" != 0 ]; then
    echo "error: $python cannot create a virtual environment" >&2
    echo "  fix:   install the package $python-venv" >&2
    exit 1
  fi
  echo "  installing Debian package $python-venv" >&2
  apt-get update -qq >/dev/null && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq $python-venv >/dev/null
fi
started=$(date +%s)
if [ "$(version_of .venv/bin/python)" != "$version" ] || ! .venv/bin/python -c 'import pip' 2>/dev/null; then
  $python -m venv --clear .venv
fi
# uv is several times faster than pip, so use pip only to install uv.
awk '/^[a-z0-9]/ {take = /^uv==/} take' constraints.txt >.venv/uv-constraints.txt
.venv/bin/pip install --quiet --disable-pip-version-check --require-hashes -r .venv/uv-constraints.txt
# Compile bytecode now, as pip does. With PYTHONDONTWRITEBYTECODE set, every run would otherwise recompile the SDKs,
# which takes longer than the program itself.
.venv/bin/uv pip sync --quiet --compile-bytecode --python .venv/bin/python --require-hashes constraints.txt
.venv/bin/uv pip install --quiet --python .venv/bin/python --no-deps --no-build-isolation --editable .
printf '%s\n' "$want" >.venv/.made-from
echo "  installed the Python environment in $(($(date +%s) - started)) s" >&2
