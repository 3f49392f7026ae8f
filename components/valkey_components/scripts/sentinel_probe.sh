#!/bin/sh
# Startup, readiness and liveness probe of this Pod's Sentinel. On failure, the output appears in the Pod's Events. The
# probe does not authenticate: a NOAUTH or `maxclients` error also proves that the Sentinel responds.
set -eu

# Succeeds if the Sentinel replies to PING. The arguments are options of valkey-cli.
responds() {
  reply=$(echo PING | "${VALKEY_CLI:-valkey-cli}" -p "${VALKEY_PORT:-26379}" "$@" 2>&1 | tr -d '\r') || true
  case "$reply" in
  *PONG* | *NOAUTH* | *NOPERM* | *"max number of clients"*) return 0 ;;
  *) return 1 ;;
  esac
}

tls="${VALKEY_TLS:-}"
if [ -z "$tls" ]; then
  responds && exit 0
else
  # An invalid certificate must not fail the probe, so skip verification, and retry without a client certificate. The
  # connection is local and carries no secret.
  responds --tls --insecure --cert "$tls/tls.crt" --key "$tls/tls.key" && exit 0
  responds --tls --insecure && exit 0
  # A Sentinel that requires a certificate sends an alert, or closes the connection after the handshake.
  case "$reply" in *" alert "* | "Error: "*) exit 0 ;; esac
fi
echo "PING failed: $reply"
exit 1
