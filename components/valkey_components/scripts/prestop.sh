#!/bin/sh
# preStop hook: requests a switchover to a replica from the agent, and waits for the result.
#
# Always exits with 0, because the server stops in any case. The IPC protocol is described in start.sh.
set -eu
umask 007

ipc_dir="${VALKEY_RUN:-/run/valkey}/prestop"
if [ ! -p "$ipc_dir/wake" ] || [ ! -p "$ipc_dir/go" ]; then
  exit 0
fi
exec 3<>"$ipc_dir/wake" 4<>"$ipc_dir/go"

token=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
printf '%s\n' "$token" >"$ipc_dir/request.new"
mv -f "$ipc_dir/request.new" "$ipc_dir/request"
echo >&3

# An unresponsive agent must not use up the termination grace period. A live agent writes to `go` several times per
# second while it waits for a replica, so give up after one timer interval without such a heartbeat.
(
  for _ in 1 2 3 4 5 6 7 8 9; do
    sleep "${VALKEY_PRESTOP_S:-12}"
    echo timeout >&4
  done
) >/dev/null 2>&1 &
timer=$!

reply_token="" result="" no_heartbeat=yes
while [ "$reply_token" != "$token" ]; do
  { read -r reply_token result <"$ipc_dir/permit"; } 2>/dev/null || reply_token=""
  if [ "$reply_token" != "$token" ]; then
    result=""
    read -r event <&4
    if [ "$event" != timeout ]; then
      no_heartbeat=""
    elif [ -n "$no_heartbeat" ]; then
      break
    else
      no_heartbeat=yes
    fi
  fi
done
kill "$timer" 2>/dev/null || true
echo "prestop.sh: ${result:-the agent did not respond in time}"
