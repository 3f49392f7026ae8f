#!/bin/sh
# Starts this Pod's Sentinel. POSIX sh; requires sed, mv, sha1sum and sha256sum, which every Valkey image has.
#
# A Sentinel saves its state in sentinel.conf: the monitored primaries, the epochs, and the known replicas and peers.
# This script regenerates the file at each start from the ConfigMap, the Pod's stable ID, and the valid lines of the
# saved state. Lines with an IP address are dropped, because another Pod may have that address by now.
set -eu
# The sidecar that reads the state file may run as another user. It shares only the Pod's fsGroup with this container.
umask 007

config="${VALKEY_CONFIG_DIR:-/etc/valkey}"
secrets="${VALKEY_SENTINEL_SECRETS:-/etc/valkey-sentinel}"
state_file="${VALKEY_DATA:-/data}/sentinel.conf"
domain=".${POD_HOST#*.}"

# ACL users get password hashes, and outgoing connections get the quoted password. The x preserves trailing newlines.
hash_of() {
  sha256sum <"$secrets/$1" | { read -r hash _ && echo "$hash"; }
}
operator="$(cat "$secrets/operator" && printf x)"
operator="${operator%x}"
case "$operator" in
"" | *"
"*)
  echo "sentinel.sh: the Sentinels' password is empty or contains a line break" >&2
  exit 1
  ;;
esac
quoted=$(printf '%s' "$operator" | sed -e 's/\\/\\\\/g' -e 's/"/\\"/g')
id=$(printf '%s' "$POD_NAMESPACE/$POD_NAME" | sha1sum | { read -r hash _ && echo "$hash"; })

# Succeeds if $1 is a DNS name, and not an IP address.
is_hostname() {
  case "$1" in
  *[!A-Za-z0-9.-]* | -* | .* | "") return 1 ;;
  *[A-Za-z]*.*) return 0 ;;
  *) return 1 ;;
  esac
}
# Succeeds if $2 is the host name of a server of the instance that is monitored as $1, <namespace>.<instance>.
is_server() {
  is_hostname "$2" || return 1
  case "$2" in
  *".${1#*.}-headless.${1%%.*}.svc${CLUSTER_DOMAIN:+.$CLUSTER_DOMAIN}") return 0 ;;
  *) return 1 ;;
  esac
}
is_number() {
  case "$1" in
  "" | *[!0-9]* | ???????????????????*) return 1 ;;
  *) return 0 ;;
  esac
}
# Succeeds if $1 has a valid `sentinel monitor` line.
is_monitored() {
  case " $monitored " in
  *" $1 "*) return 0 ;;
  *) return 1 ;;
  esac
}

# Collect the primaries that are monitored by host name, under a name without shell pattern characters.
monitored=""
if [ -f "$state_file" ]; then
  while read -r keyword option name host port quorum rest; do
    [ "$keyword $option" = "sentinel monitor" ] && [ -z "$rest" ] || continue
    case "$name" in "" | *[!A-Za-z0-9._-]*) continue ;; esac
    if is_server "$name" "$host" && is_number "$port" && is_number "$quorum" && ! is_monitored "$name"; then
      monitored="$monitored $name"
    fi
  done <"$state_file"
fi

# Prints the saved lines that are still valid.
saved_state() {
  [ -f "$state_file" ] || return 0
  written=" "
  while read -r keyword option name arg1 arg2 arg3 rest; do
    [ "$keyword" = sentinel ] || continue
    if [ "$option" = current-epoch ]; then
      if is_number "$name"; then echo "sentinel current-epoch $name"; fi
      continue
    fi
    is_monitored "$name" || continue
    case "$option" in
    monitor)
      case "$written" in *" $name "*) continue ;; esac
      if [ -z "$rest" ] && is_server "$name" "$arg1" && is_number "$arg2" && is_number "$arg3"; then
        written="$written$name "
        echo "sentinel monitor $name $arg1 $arg2 $arg3"
        echo "sentinel auth-user $name _sentinel"
        # Use printf, because some shells' echo interprets backslashes.
        printf 'sentinel auth-pass %s "%s"\n' "$name" "$quoted"
      fi
      ;;
    down-after-milliseconds | failover-timeout | parallel-syncs | config-epoch | leader-epoch)
      if is_number "$arg1" && [ -z "$arg2" ]; then echo "sentinel $option $name $arg1"; fi
      ;;
    known-replica | known-slave)
      # A foreign host would receive the Sentinels' password.
      if is_server "$name" "$arg1" && is_number "$arg2" && [ -z "$arg3" ]; then echo "sentinel known-replica $name $arg1 $arg2"; fi
      ;;
    known-sentinel)
      # Keep only the other Sentinels of this set.
      case "$arg3" in "$id" | *[!0-9a-f]*) continue ;; esac
      case "$arg1" in
      "$POD_HOST") ;;
      *"$domain") if is_number "$arg2" && [ ${#arg3} -eq 40 ] && [ -z "$rest" ]; then echo "sentinel known-sentinel $name $arg1 $arg2 $arg3"; fi ;;
      esac
      ;;
    esac
  done <"$state_file"
}

{
  cat "$config/sentinel.conf"
  sed -e "s/#CLIENTS/#$(hash_of password)/" -e "s/#OPERATOR/#$(hash_of operator)/" "$config/sentinel-users.conf"
  echo "dir ${state_file%/*}"
  echo "sentinel myid $id"
  echo "sentinel announce-ip $POD_HOST"
  echo "sentinel sentinel-user _sentinel"
  printf 'sentinel sentinel-pass "%s"\n' "$quoted"
  saved_state
} >"$state_file.new"
mv -f "$state_file.new" "$state_file"

exec "${VALKEY_SERVER:-valkey-server}" "$state_file" --sentinel
