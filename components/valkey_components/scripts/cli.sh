#!/bin/sh
# Opens a valkey-cli prompt on this Pod's server as the unrestricted user _admin, or runs the given command:
#   kubectl exec -it POD -c server -- sh /etc/valkey/cli.sh
#   kubectl exec POD -c server -- sh /etc/valkey/cli.sh cluster nodes
set -eu

# Valkey 8.1 reads only the REDISCLI_* variables. The x preserves trailing newlines in the password.
password="$(cat "${VALKEY_RUN:-/run/valkey}/_admin.password" && printf x)"
password="${password%x}"
export VALKEYCLI_AUTH="$password" REDISCLI_AUTH="$password"
# The root file system is read-only, and the command history could contain data.
export VALKEYCLI_HISTFILE=/dev/null REDISCLI_HISTFILE=/dev/null

set -- --user _admin "$@"
cli="${VALKEY_CLI:-valkey-cli}" port="${VALKEY_PORT:-6379}" tls="${VALKEY_TLS:-}"
if [ -z "$tls" ]; then exec "$cli" -c -p "$port" "$@"; fi

tls_cli() {
  "$cli" --tls --cacert "$tls/ca.crt" --cert "$tls/tls.crt" --key "$tls/tls.key" -c -p "$port" "$@"
}
if error=$(tls_cli --user _admin ping 2>&1); then
  tls_cli "$@"
else
  # Fall back to the Unix socket, so that the server stays accessible when its certificate is invalid.
  echo "cli.sh: $error. Using the Unix socket instead" >&2
  exec "$cli" -s "${VALKEY_RUN:-/run/valkey}/server.sock" "$@"
fi
