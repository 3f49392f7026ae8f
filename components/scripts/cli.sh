#!/bin/sh
# A prompt on the server of this Pod, signed in; with arguments it runs one command:
#   kubectl exec -it POD -c server -- sh /etc/valkey/cli.sh
#   kubectl exec POD -c server -- sh /etc/valkey/cli.sh cluster nodes
set -eu

# The tool takes both from its environment: 8.1 knows the old names of the variables only.
password="$(cat "${VALKEY_RUN:-/run/valkey}/password" && printf x)"
password="${password%x}"
export VALKEYCLI_AUTH="$password" REDISCLI_AUTH="$password"
# The root file system is read-only, and a history of commands may hold data.
export VALKEYCLI_HISTFILE=/dev/null REDISCLI_HISTFILE=/dev/null

cli="${VALKEY_CLI:-valkey-cli}" port="${VALKEY_PORT:-6379}" tls="${VALKEY_TLS:-}"
if [ -z "$tls" ]; then exec "$cli" -c -p "$port" "$@"; fi

secure() {
  "$cli" --tls --cacert "$tls/ca.crt" --cert "$tls/tls.crt" --key "$tls/tls.key" -c -p "$port" "$@"
}
if why=$(secure ping 2>&1); then
  secure "$@"
else
  # It must not be out of reach just when its certificate is the trouble.
  echo "cli.sh: $why. This is the server of this Pod, by its socket" >&2
  exec "$cli" -s "${VALKEY_RUN:-/run/valkey}/server.sock" "$@"
fi
