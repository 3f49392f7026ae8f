#!/bin/sh
# Resolves the host names that this Pod's Sentinel uses, and writes them to its /etc/hosts. POSIX sh; requires getent
# and date, which every Valkey image has.
#
# A Sentinel blocks on DNS lookups, and a stall of 2 s puts it in TILT mode for 30 s. If a Kubernetes node failed with
# both the primary and a DNS Pod on it, no Sentinel would fail over.
#
# DNS can return the former address of a replaced Pod for 30 s. The agents therefore store each change in the Sentinel's
# file, as the key patterns `~<host>=<address>=<expiry>` of a disabled user. Until they expire, these replace DNS.
#
# With the argument `init`, the script only creates the file, which the Sentinel container needs in order to start.
set -euf

state_file="${VALKEY_DATA:-/data}/sentinel.conf"
cache_dir="${VALKEY_NAMES:-/run/names}"
interval_s="${VALKEY_NAMES_EVERY_S:-2}"
# A connection to this address fails at once. Without an entry, a Sentinel would keep the address that it has.
no_address=255.255.255.255

[ -s "$cache_dir/hosts" ] || cat /etc/hosts >"$cache_dir/hosts"
[ "${1:-}" != init ] || exit 0
# PID 1 ignores signals that it does not trap.
trap 'exit 0' TERM

# Find the cluster domain, so that each lookup is one fully qualified query instead of one per search domain.
dns_suffix=""
while read -r keyword rest; do
  [ "$keyword" = search ] || continue
  for domain in $rest; do
    case "$domain" in svc.*) dns_suffix=".${domain#svc.}." ;; esac
  done
done <"${VALKEY_RESOLV_CONF:-/etc/resolv.conf}"
[ -z "${CLUSTER_DOMAIN:-}" ] || dns_suffix="."

# Sets $text to the content of file $1, with a final newline.
read_file() {
  text=""
  while IFS= read -r line || [ -n "$line" ]; do text="$text$line$newline"; done <"$1"
}

# Adds $1 to $hosts unless it is already listed. Fails if it is not the name of a Pod.
add_host() {
  case "$1" in *[!A-Za-z0-9.-]* | -* | .*) return 1 ;; *".svc${CLUSTER_DOMAIN:+.$CLUSTER_DOMAIN}") ;; *) return 1 ;; esac
  case " $hosts " in *" $1 "*) ;; *) hosts="$hosts $1" ;; esac
}

# Uses the key pattern $1 in place of a lookup, unless it is invalid or has expired.
add_stored() {
  name=${1%%=*} expires=${1##*=} address=${1#*=}
  name=${name#"~"} address=${address%=*}
  case "$address" in "" | *[!0-9a-f.:]*) return 0 ;; esac
  case "$expires" in "" | *[!0-9]*) return 0 ;; esac
  # Read the clock only while the pattern may still be valid.
  if [ "$expires" -gt "$now" ] && now=$(date +%s) && [ "$expires" -gt "$now" ] && add_host "$name"; then
    echo "$address" >"$cache_dir/$name.new"
    stored="$stored $name"
  fi
}

newline="
"
read_file "$cache_dir/hosts"
written=$text now=0 pass=0

# The loop forks only for getent and sleep. It runs every 2 s in every Sentinel Pod, so a process per line would be
# costly.
while :; do
  # Collect this Pod's host name and those of the known primaries, replicas and Sentinels.
  hosts="$POD_HOST" stored=""
  if [ -f "$state_file" ]; then
    while read -r keyword option first host rest; do
      case "$keyword $option" in
      "sentinel monitor" | "sentinel known-replica" | "sentinel known-slave" | "sentinel known-sentinel")
        add_host "$host" || :
        ;;
      "user _addresses."*) for pattern in $first $host $rest; do add_stored "$pattern"; done ;;
      esac
    done <"$state_file"
  fi

  # The agents store each change, so a name that has resolved is looked up only in every third pass.
  pass=$(((pass + 1) % 3))
  for name in $hosts; do
    if [ "$pass" != 0 ] && [ -s "$cache_dir/$name.new" ]; then continue; fi
    case "$stored " in *" $name "*) continue ;; esac
    getent hosts "$name$dns_suffix" >"$cache_dir/$name.new" 2>/dev/null &
  done
  wait

  current=""
  for name in $hosts; do
    if { read -r address _ <"$cache_dir/$name.new"; } 2>/dev/null && [ -n "$address" ]; then
      echo "$address" >"$cache_dir/$name"
      current="$current $address"
    fi
  done

  # Keep the last known address if a lookup fails, until another Pod has it: the servers of all monitored instances
  # accept the same password. Omit an address that two names still share: one entry is stale, and a vote must not be
  # attributed to the wrong Sentinel.
  lines="" seen="" duplicates=""
  for name in $hosts; do
    { read -r address <"$cache_dir/$name"; } 2>/dev/null || continue
    if [ ! -s "$cache_dir/$name.new" ]; then
      case "$current " in *" $address "*) address=$no_address && echo "$address" >"$cache_dir/$name" ;; esac
    fi
    case "$seen " in *" $address "*) duplicates="$duplicates $address" ;; esac
    [ "$address" = "$no_address" ] || seen="$seen $address"
    lines="$lines$address $name$newline"
  done
  read_file /etc/hosts
  while read -r address name; do
    case "$duplicates " in *" $address "*) ;; *) text="$text${address:+$address $name$newline}" ;; esac
  done <<END
$lines
END
  # Write in place, because the Sentinel container mounts this inode.
  if [ "$text" != "$written" ]; then
    printf '%s' "$text" >"$cache_dir/hosts"
    written=$text
  fi
  sleep "$interval_s" &
  wait "$!"
done
