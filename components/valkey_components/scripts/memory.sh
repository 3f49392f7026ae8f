#!/bin/sh
# Watches the server container's cgroup and processes, which the agent's container cannot see (ADR 30). start.sh runs
# `memory.sh SERVER_PID`. POSIX sh; requires mv, mkfifo and a `sleep` that accepts fractions. Does nothing without a
# memory limit.
#
# It writes the limit to the file `memory-limit`, and leaves two loops in the background:
# - One answers each line on the FIFO `memory-request` with "LIMIT USED SOCKETS CHILD ENDED" on `memory-reply`, using
#   builtins only. Sizes are in bytes, and USED includes SOCKETS. CHILD is the PID of the server's child, and ENDED that
#   of the last one that this script ended; both can be 0. The request `end-child` ends the child first, and
#   `interrupt-sync` the write of a forkless sync.
# - The other ends the child shortly before the container would be OOM-killed. It does not depend on the agent, which
#   may be restarting or short of CPU.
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
    sock) sockets="$value" ;;
    esac
    case "$name" in slab_reclaimable | hierarchical_*) break ;; esac
  done <"$cgroup/memory.stat"
}

find_child() {
  child=0
  while read -r pid; do
    # shellcheck disable=SC3013 # dash and BusyBox have -ef.
    if [ "$pid" != "$server" ] && [ "/proc/$pid/exe" -ef "/proc/$server/exe" ] &&
      read -r _ _ _ parent _ <"/proc/$pid/stat" && [ "$parent" = "$server" ]; then child="$pid"; fi
  done <"$cgroup/cgroup.procs"
}

# Valkey does not count SIGUSR1 as a failure, and forks again at once. That suits an RDB save, whose failure would make
# it reject writes. An AOF rewrite gets SIGKILL, so that Valkey backs off after the third failure. The first AOF does
# not: between its attempts, nothing is persisted, and no temporary file marks the older AOF as incomplete.
end_child() {
  [ "$child" != 0 ] || return 0
  signal=USR1 data="${VALKEY_DATA:-/data}"
  if [ -e "$data/temp-rewriteaof-$child.aof" ] && [ ! -e "$data/appendonlydir/temp-appendonly.aof.incr" ]; then
    signal=KILL
  fi
  echo "$child" >"$run/memory-ended" && kill -s "$signal" "$child"
}

# The thread of a forkless sync has no name of its own, so every thread with the main thread's name gets the signal.
# Valkey only logs SIGUSR2, but it makes a blocked write return.
interrupt_sync() {
  read -r main_name <"/proc/$server/comm"
  for task in "/proc/$server/task/"*; do
    thread="${task##*/}"
    if [ "$thread" != "$server" ] && read -r name <"$task/comm" && [ "$name" = "$main_name" ]; then
      kill -s USR2 "$thread"
    fi
  done
}

answer_requests() {
  while read -r request <&3; do
    read_used
    find_child
    case "$request" in
    end-child) end_child ;;
    interrupt-sync) interrupt_sync ;;
    esac
    read -r ended <"$run/memory-ended"
    read_limit
    echo "$limit $used ${sockets:-0} $child ${ended:-0}" >&4
  done 3<>"$run/memory-request" 4<>"$run/memory-reply"
}

prevent_oom_kill() {
  while kill -0 "$server"; do
    read -r limit <"$run/memory-limit"
    read_used
    if [ "$limit" = 0 ] || [ "$used" -lt $((limit / 3)) ]; then
      sleep 2
      continue
    fi
    find_child
    # `MemoryBudget.critical_at`: a sixteenth of the limit is left, or 256 MiB.
    left=$((limit - used))
    if [ "$left" -le $((limit / 16)) ] && [ "$left" -le $((256 << 20)) ]; then end_child; fi
    # Each `sleep` is a process. During a fork, sleep for at most half of the time in which 1 GB/s reaches the limit.
    if [ "$left" -gt $((1000 << 20)) ]; then
      sleep 0.5
    elif [ "$child" = 0 ] || [ "$left" -gt $((400 << 20)) ]; then
      sleep 0.2
    elif [ "$left" -gt $((100 << 20)) ]; then
      sleep 0.05
    else
      sleep 0.02
    fi
  done
}

read_limit
[ "$limit" != 0 ] || exit 0
echo 0 >"$run/memory-ended"
for fifo in "$run/memory-request" "$run/memory-reply"; do
  [ -p "$fifo" ] || mkfifo "$fifo"
done
answer_requests >/dev/null 2>&1 &
prevent_oom_kill >/dev/null 2>&1 &
