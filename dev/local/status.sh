#!/bin/sh
# Show the status of the Valkey instances. Uses $KUBECONFIG if set, then the local cluster if it exists, then kubectl's
# default kubeconfig. STACK limits the output to one stack. CONTEXT selects a context in the user's own kubeconfig.
set -eu
cd "$(dirname "$0")/../.."
if [ -z "${KUBECONFIG:-}${CONTEXT:-}" ] && [ -f "$("$PY" -c 'from dev.local import paths; print(paths.kubeconfig())')" ]; then
  exports=$("$PY" -m dev.local env)
  eval "$exports"
fi
exec "$PY" -m valkeyctl status ${STACK:+--stack "$STACK"} ${CONTEXT:+--context "$CONTEXT"}
