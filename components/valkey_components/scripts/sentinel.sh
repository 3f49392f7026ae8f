#!/bin/sh
# Starts this Pod's Sentinel. POSIX sh; requires date, sed, mv, sha1sum and sha256sum, as in every Valkey image.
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

# Prints the ACL rules for the passwords of user $1: the current one, and during a rotation the next and the previous.
hashes_of() {
  { read -r expires <"$secrets/previous-expires" || :; } 2>/dev/null
  files="$1 $1.next"
  if [ -z "${expires:-}" ] || [ "$(date +%s)" -lt "$expires" ]; then files="$files $1.previous"; fi
  for file in $files; do
    if [ -s "$secrets/$file" ]; then sha256sum <"$secrets/$file" | { read -r hash _ && printf '#%s ' "$hash"; }; fi
  done
}
# Outgoing connections need the password itself, quoted. The x preserves trailing newlines.
password="$(cat "$secrets/_sentinel" && printf x)"
password="${password%x}"
case "$password" in
"" | *"
"*)
  echo "sentinel.sh: the password of _sentinel is empty or contains a line break" >&2
  exit 1
  ;;
esac
quoted=$(printf '%s' "$password" | sed -e 's/\\/\\\\/g' -e 's/"/\\"/g')
id=$(printf '%s' "$POD_NAMESPACE/$POD_NAME" | sha1sum | { read -r hash _ && echo "$hash"; })

# Succeeds if $1 is a DNS name, and not an IP address.
is_hostname() {
  case "$1" in
  *[!A-Za-z0-9.-]* | -* | .* | "") return 1 ;;
  *[A-Za-z]*.*) return 0 ;;
  *) return 1 ;;
  esac
}
# Succeeds if $2 is the host name of a server of the instance that is monitored as $1, <namespace>.<instance>. The
# owner of the set may have VALKEY_PRIMARY_NAME instead. Its other names, as on a retained volume, are then invalid.
is_server() {
  is_hostname "$2" || return 1
  owner="$POD_NAMESPACE.${POD_NAME%-sentinel-*}"
  case "$1" in
  "${VALKEY_PRIMARY_NAME:-$owner}") set -- "$owner" "$2" ;;
  "$owner") return 1 ;;
  *.*) ;;
  *) return 1 ;;
  esac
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
    [ "$keyword $option" = "sentinel monitor" ] || continue
    [ -z "$rest" ] || continue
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
  sed -e "s/#default /$(hashes_of default)/" -e "s/#_operator /$(hashes_of _operator)/" \
    -e "s/#_sentinel /$(hashes_of _sentinel)/" -e "s/#_exporter /$(hashes_of _exporter)/" \
    "$config/sentinel-users.conf"
  echo "dir ${state_file%/*}"
  echo "sentinel myid $id"
  echo "sentinel announce-ip $POD_HOST"
  echo "sentinel sentinel-user _sentinel"
  printf 'sentinel sentinel-pass "%s"\n' "$quoted"
  saved_state
} >"$state_file.new"
mv -f "$state_file.new" "$state_file"

exec "${VALKEY_SERVER:-valkey-server}" "$state_file" --sentinel
