#!/bin/sh
# Starts this Pod's server after the agent's startup gate permits it. POSIX sh; requires od, tr, cat, mv, rm and
# mkdir, which every Valkey image has.
#
# The agent makes the decision and writes the configuration. This script writes a random token to `request`, and waits
# until `permit` contains that token, optionally followed by an error. The FIFOs `wake` and `go` only notify the other
# side. All state is in the two files, so either side can restart at any time.
set -eu
# The agent may run as another user. It shares only the Pod's fsGroup with this container.
umask 007

run="${VALKEY_RUN:-/run/valkey}"
ipc_dir="$run/start"

# PID 1 ignores signals that it does not trap.
trap 'exit 143' TERM INT

# The agent starts first and creates both FIFOs.
until [ -p "$ipc_dir/wake" ] && [ -p "$ipc_dir/go" ]; do sleep 0.1; done
# Open them for reading and writing, so that neither opening nor writing blocks on the agent.
exec 3<>"$ipc_dir/wake" 4<>"$ipc_dir/go"

# Before the request, because the agent derives the memory directives from the limit. The server will have this PID.
sh "${0%/*}/memory.sh" "$$" 3>&- 4>&- || echo "start.sh: the agent cannot read this container's memory use" >&2

# Also before the request: the agent writes only directives that this server knows, whatever the image's tag says.
server="${VALKEY_SERVER:-valkey-server}"
"$server" --version >"$run/server-version" 3>&- 4>&- || true

token=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
printf '%s\n' "$token" >"$ipc_dir/request.new"
mv -f "$ipc_dir/request.new" "$ipc_dir/request"
echo >&3

reply_token="" error=""
until [ "$reply_token" = "$token" ]; do
  { read -r reply_token error <"$ipc_dir/permit"; } 2>/dev/null || reply_token=""
  [ "$reply_token" = "$token" ] || read -r _ <&4
done
if [ -n "$error" ]; then
  echo "start.sh: $error" >&2
  exit 1
fi

data="${VALKEY_DATA:-/data}"

# Remove the temporary files of a killed server, which Valkey never does. The AOF manifest names none of them.
aof_dir="$data/appendonlydir"
rm -f "$data"/temp-*.aof "$data"/temp-*.rdb "$data"/nodes.conf.tmp-* "$aof_dir/temp-appendonly.aof.manifest" || true
# While this file is the newest, it shows the agent that the AOF lacks the last full sync. The next sync reuses it.
unfinished="$aof_dir/temp-appendonly.aof.incr"
for file in "$aof_dir"/appendonly.aof.*.incr.aof; do
  # shellcheck disable=SC3013 # dash and BusyBox have -nt.
  if [ "$file" -nt "$unfinished" ]; then rm -f "$unfinished" || true; fi
done

# Move unloadable files, or those of a former member, to a directory that the server does not read. nodes.conf goes
# last: if this is interrupted, the agent reads it again and repeats its decision.
if [ -f "$run/set-aside" ]; then
  read -r backup_dir <"$run/set-aside"
  mkdir -p "$data/$backup_dir"
  for file in appendonlydir dump.rdb nodes.conf; do
    if [ -e "$data/$file" ]; then mv -f "$data/$file" "$data/$backup_dir/"; fi
  done
fi

# Install a nodes.conf without the slots that other nodes now own, atomically. The agent removes the original, because
# the directory is sticky.
if [ -f "$run/nodes.conf" ]; then
  cat "$run/nodes.conf" >"$data/nodes.conf.new"
  mv -f "$data/nodes.conf.new" "$data/nodes.conf"
fi

# Let jemalloc split a large free extent for small values. Otherwise flushed data stays resident while the new data is
# loaded. Valkey's own copy of jemalloc reads the prefixed name. The user's options come last, so they win.
reuse=lg_extent_max_active_fit:32
export MALLOC_CONF="$reuse${MALLOC_CONF:+,$MALLOC_CONF}" JE_MALLOC_CONF="$reuse${JE_MALLOC_CONF:+,$JE_MALLOC_CONF}"

# Make a file size limit fail the write, as a full volume does. The signal would kill a server that is not PID 1.
trap '' XFSZ

exec 3>&- 4>&-
exec "$server" "$run/valkey.conf"
