#!/bin/sh
# Tells the kubelet whether the Sentinel of this Pod answers. Exit code 0 means yes; what it prints shows in the Pod's
# events. It doesn't sign in: that one is asked to is an answer, too, and so is that there is no room for more clients.
set -eu

# Whoever answers here is the Sentinel, also with a certificate that has run out; nothing secret is sent.
tls="${VALKEY_TLS:+--tls --insecure}"
answer=$(echo PING | "${VALKEY_CLI:-valkey-cli}" -p "${VALKEY_PORT:-26379}" $tls 2>&1 | tr -d '\r') || true
case "$answer" in
*PONG* | *NOAUTH* | *NOPERM* | *"max number of clients"*) exit 0 ;;
*)
  echo "no answer: $answer"
  exit 1
  ;;
esac
