#!/bin/sh
# Fail unless this machine can run the local cluster. `make up` runs this before it installs anything.
set -eu
if [ "$(uname -s)" = Linux ] && [ "$(id -u)" = 0 ]; then
  exit 0
fi
cat >&2 <<'MESSAGE'
error: cannot start the local Kubernetes cluster
  cause: its nodes need Linux and root
  fix:   deploy to a cluster that you have, such as kind or Docker Desktop: make up CONTEXT=<name>
         (`kubectl config get-contexts` lists the names), or run `make up` as root on Debian
MESSAGE
exit 1
