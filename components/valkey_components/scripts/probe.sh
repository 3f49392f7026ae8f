#!/bin/sh
# Liveness probe of this Pod's server: `probe.sh live`. On failure, the output appears in the Pod's Events. The agent
# serves the startup and readiness probes.
#
# A server that is loading its dataset, running a long script, unable to write to disk or at `maxclients` replies with
# an error. It counts as live, because a restart would not help or could lose the only copy of the data. The probe
# bypasses the agent, so that an agent failure does not restart a healthy server.
set -eu

run="${VALKEY_RUN:-/run/valkey}"

# Valkey 8.1 reads only the REDISCLI_* variables. The x preserves trailing newlines in the password.
password="$(cat "$run/_operator.password" && printf x)"
password="${password%x}"
export VALKEYCLI_AUTH="$password" REDISCLI_AUTH="$password"

run_cli() {
  # With TLS, use the Unix socket, so that an expired certificate does not fail the probe.
  if [ -n "${VALKEY_TLS:-}" ]; then set -- -s "$run/server.sock"; else set -- -p "${VALKEY_PORT:-6379}"; fi
  "${VALKEY_CLI:-valkey-cli}" --user _operator "$@" 2>&1
}

fail() {
  echo "$1"
  exit 1
}

case "${1:-}" in
live)
  # The agent creates this file while the server does not reply, and a restart would lose the only copy of the data.
  if [ -e "$run/only-copy" ]; then exit 0; fi
  reply=$(echo PING | run_cli) || true
  case "$reply" in
  *PONG* | *LOADING* | *BUSY* | *MASTERDOWN* | *MISCONF* | *NOAUTH* | *WRONGPASS* | *NOPERM*) exit 0 ;;
  *"max number of clients"*) exit 0 ;;
  *) fail "PING failed: $reply" ;;
  esac
  ;;
*)
  fail "usage: probe.sh live"
  ;;
esac
