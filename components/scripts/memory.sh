#!/bin/sh
# Gives the agent access to the server container's cgroup and processes, which its own container cannot see (ADR 0030).
# start.sh runs `memory.sh SERVER_PID`. POSIX sh; requires mv and mkfifo. Does nothing without a memory limit.
#
# It writes the limit to the file `memory-limit`, and then answers requests in the background, with shell builtins only.
# Each line on the FIFO `memory-request` gets the line "LIMIT USED CHILD_PID" on `memory-reply`. Sizes are in bytes, and
# CHILD_PID is 0 unless the server has forked. The request `end-child` also ends that child process.
set -u

server="$1" run="${VALKEY_RUN:-/run/valkey}" cgroup="${VALKEY_CGROUP:-/sys/fs/cgroup}"
limit_file=memory.max used_file=memory.current
if [ ! -f "$cgroup/$used_file" ]; then
  cgroup="$cgroup/memory" limit_file=memory.limit_in_bytes used_file=memory.usage_in_bytes
fi

# The limit changes with an in-place resize. "No limit" is `max` in cgroup v2, and a 19-digit number in v1.
recorded=""
read_limit() {
  { read -r limit <"$cgroup/$limit_file"; } 2>/dev/null || limit=max
  case "$limit" in max | ???????????????????*) limit=0 ;; esac
  if [ "$limit" != "${recorded:-0}" ]; then
    echo "$limit" >"$run/memory-limit.new" && mv -f "$run/memory-limit.new" "$run/memory-limit" && recorded="$limit"
  fi
}

# Omit what the kernel reclaims before it kills a process: clean page cache, and its bookkeeping.
read_used() {
  read -r used <"$cgroup/$used_file"
  while read -r name value; do
    case "$name" in
    inactive_file | active_file | slab_reclaimable) used=$((used - value)) ;;
    dirty | writeback | file_dirty | file_writeback) used=$((used + value)) ;;
    esac
    case "$name" in slab_reclaimable | hierarchical_*) break ;; esac
  done <"$cgroup/memory.stat"
}

find_child() {
  child=0
  while read -r pid; do
    if [ "$pid" != "$server" ] && [ "/proc/$pid/exe" -ef "/proc/$server/exe" ] &&
      read -r _ _ _ parent _ <"/proc/$pid/stat" && [ "$parent" = "$server" ]; then child="$pid"; fi
  done <"$cgroup/cgroup.procs"
}

read_limit
[ "$limit" != 0 ] || exit 0
for fifo in "$run/memory-request" "$run/memory-reply"; do
  [ -p "$fifo" ] || mkfifo "$fifo"
done

while read -r request <&3; do
  read_limit
  read_used
  find_child
  # Valkey ends its own children with SIGUSR1, and does not count that as a failed save or rewrite.
  if [ "$request" = end-child ] && [ "$child" != 0 ]; then kill -USR1 "$child"; fi
  echo "$limit $used $child" >&4
done 3<>"$run/memory-request" 4<>"$run/memory-reply" >/dev/null 2>&1 &
