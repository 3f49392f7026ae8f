#!/bin/sh
# Repairs the data of a server that cannot load it, while the agent holds the server's start:
#   kubectl exec POD -c server -- sh /etc/valkey/repair.sh truncate
#
# No data is deleted: the original files are kept in a directory set-aside-<time> on the volume.
set -eu
umask 007

ipc_dir="${VALKEY_RUN:-/run/valkey}/start"
data="${VALKEY_DATA:-/data}"
aof_dir="$data/appendonlydir"
backup_dir="$data/set-aside-$(date -u +%Y%m%dT%H%M%SZ)"
usage="usage: repair.sh truncate|discard|retry
  truncate  cut the AOF off at the damage; the server loses the writes after that point
  discard   move the AOF and the RDB file away; the server starts empty
  retry     start the server with the files as they are"

fail() {
  echo "repair.sh: $1" >&2
  exit 1
}

# Only the last file of an AOF can be truncated. It is checked alone, because valkey-check-aof 9.1 rejects the base file
# of an intact AOF if it is given the manifest.
truncate_aof() {
  last=""
  if [ -f "$aof_dir/appendonly.aof.manifest" ]; then
    while read -r _ name _ _ _ type _; do
      if [ "$type" = i ]; then last="$aof_dir/$name"; fi
    done <"$aof_dir/appendonly.aof.manifest"
  fi
  unrepairable="An RDB file, an AOF base file or a manifest cannot be repaired: restore a backup, or use \`discard\`"
  check="${VALKEY_CHECK_AOF:-valkey-check-aof}"
  [ -f "$last" ] || fail "there is no incremental AOF file to truncate. $unrepairable"
  if "$check" "$last" >/dev/null; then fail "$last is intact, so the damage is elsewhere. $unrepairable"; fi
  mkdir -p "$backup_dir"
  cp "$last" "$backup_dir/"
  echo y | "$check" --fix "$last"
  echo "repair.sh: the original file is in $backup_dir"
}

discard() {
  mkdir -p "$backup_dir"
  # The RDB file goes first. It may be outdated, and a server that found only that file would load it.
  for file in "$data/dump.rdb" "$aof_dir"; do
    if [ -e "$file" ]; then mv "$file" "$backup_dir/"; fi
  done
  echo "repair.sh: the files are in $backup_dir"
}

case "${1:-}" in truncate | discard | retry) ;; *) fail "$usage" ;; esac

# See start.sh for these files.
read -r request <"$ipc_dir/request"
{ read -r permit _ <"$ipc_dir/permit"; } 2>/dev/null || permit=""
[ "$request" != "${permit#-}" ] || fail "the server is running, so its files must not be changed"

case "$1" in
truncate) truncate_aof ;;
discard) discard ;;
esac
: >"$ipc_dir/retry"
echo "repair.sh: the agent now starts the server"
