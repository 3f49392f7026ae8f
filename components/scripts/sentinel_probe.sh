#!/bin/sh
# Startup, readiness and liveness probe of this Pod's Sentinel. On failure, the output appears in the Pod's Events. The
# probe does not authenticate: a NOAUTH or `maxclients` error also proves that the Sentinel responds.
set -eu

# Skip verification, so that an expired certificate does not fail the probe. The connection is local and carries no
# secret.
tls="${VALKEY_TLS:+--tls --insecure}"
reply=$(echo PING | "${VALKEY_CLI:-valkey-cli}" -p "${VALKEY_PORT:-26379}" $tls 2>&1 | tr -d '\r') || true
case "$reply" in
*PONG* | *NOAUTH* | *NOPERM* | *"max number of clients"*) exit 0 ;;
*)
  echo "PING failed: $reply"
  exit 1
  ;;
esac
