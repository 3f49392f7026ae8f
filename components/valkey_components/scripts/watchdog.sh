#!/bin/sh
# Runs start.sh, and kills a primary that must accept no more writes, before a replica is promoted. POSIX sh; requires
# the tools of start.sh and a `sleep` that accepts fractions.
#
# Without Lease failover, the agent requests that for a blocked server, with a line on the FIFO `kill`.
#
# With Lease failover, the permission to accept writes expires, even if the agent is frozen or has crashed. The agent
# atomically replaces the file `writable-until` with one of:
#   primary DEADLINE   writable until DEADLINE, in hundredths of a second of /proc/uptime, which both containers share
#   alone              a primary that no replica can replace
#   replica            a server that accepts no writes
# Any other content, or a missing file, also kills the server.
set -eu

script_dir="${0%/*}"
start="${VALKEY_START:-$script_dir/start.sh}"
run="${VALKEY_RUN:-/run/valkey}"
file="$run/writable-until"

# The current content belongs to the previous server process. The agent replaces it before it permits this start.
stale_line=""
{ read -r stale_line <"$file"; } 2>/dev/null || stale_line=""

# start.sh ends with `exec`, so this is also the PID of the server.
sh "$start" &
server=$!
# A server that shuts down does not respond while it saves its data, so SIGTERM also ends the listener for requests.
listener=""
trap 'kill -TERM ${listener:+"$listener"} "$server" 2>/dev/null || :' TERM INT

await_kill_request() {
  until [ -p "$run/kill" ]; do sleep 0.1; done
  # Open it for reading and writing, so that the read waits for a line instead of reaching the end of the file.
  read -r _ <>"$run/kill"
  echo "watchdog.sh: killing the server: it does not respond, and a replica is replacing it" >&2
  kill -KILL "$server" 2>/dev/null || :
}

enforce_deadline() {
  while kill -0 "$server" 2>/dev/null; do
    line=""
    { read -r line <"$file"; } 2>/dev/null || line=""
    role="${line%% *}" deadline="${line#* }" sleep_cs=100
    case "$deadline" in "" | *[!0-9]*) if [ "$role" = primary ]; then role=unknown; fi ;; esac
    if [ "$line" = "$stale_line" ]; then
      :
    elif [ "$role" = primary ]; then
      stale_line="-"
      read -r now _ </proc/uptime
      remaining_cs=$((deadline - ${now%.*}${now#*.}))
      if [ "$remaining_cs" -le 0 ]; then
        echo "watchdog.sh: killing the server: its write deadline expired; either it is blocked, or its agent is down" >&2
        kill -KILL "$server" 2>/dev/null || :
        return
      fi
      if [ "$remaining_cs" -lt "$sleep_cs" ]; then sleep_cs=$remaining_cs; fi
    elif [ "$role" = replica ] || [ "$role" = alone ]; then
      stale_line="-"
    else
      echo "watchdog.sh: killing the server: the write deadline in $file is missing or invalid" >&2
      kill -KILL "$server" 2>/dev/null || :
      return
    fi
    sleep "$((sleep_cs / 100)).$((sleep_cs / 10 % 10))$((sleep_cs % 10))"
  done
}

# Run in the background, so that only the server's exit ends the `wait` below.
if [ -n "${VALKEY_AUTOMATIC_FAILOVER:-}" ]; then
  enforce_deadline &
else
  await_kill_request &
  listener=$!
fi

# A trapped signal interrupts `wait`, so repeat it until the process has exited.
while :; do
  exit_code=0
  wait "$server" || exit_code=$?
  kill -0 "$server" 2>/dev/null || break
done
exit "$exit_code"
