#!/bin/sh
# Starts the Sentinel of this Pod by sentinel.sh, and anew once its certificate was renewed: it can't load another one,
# unlike a server. POSIX shell; needs what sentinel.sh needs, and timeout.
#
# It then makes all its connections anew, and who doesn't prove itself to the renewed files looks down to it. So it waits
# until everybody whom it monitors does. And no two Sentinels at a time: each has its own part of every 50 seconds.
set -eu

here="${0%/*}"
tls="$VALKEY_TLS"
kept="${VALKEY_DATA:-/data}/sentinel.conf"
turn_s="${VALKEY_TURN_S:-10}"

files() {
  cat "$tls/ca.crt" "$tls/tls.crt" "$tls/tls.key" 2>/dev/null | sha256sum
}

answers() { # whether somebody does, to the files that are there now
  answer=$(echo PING | timeout 3 "${VALKEY_CLI:-valkey-cli}" --tls --cacert "$tls/ca.crt" --cert "$tls/tls.crt" \
    --key "$tls/tls.key" "$@" 2>&1) || :
  case "$answer" in
  *PONG* | *NOAUTH* | *NOPERM*) return 0 ;;
  *) return 1 ;;
  esac
}

would_do() {
  # A pair that doesn't fit gets nowhere, and with it the Sentinel wouldn't start.
  answers --insecure -p "${VALKEY_PORT:-26379}" || return 1
  while read -r word what _ host port _; do
    if [ "$word $what" != "sentinel monitor" ]; then continue; fi
    # Who doesn't answer at all is down for the Sentinel already.
    if answers --insecure -h "$host" -p "$port"; then answers -h "$host" -p "$port" || return 1; fi
  done <"$kept"
}

has_its_turn() {
  now=$(date +%s)
  [ $((now / turn_s % 5)) -eq $((${POD_NAME##*-} % 5)) ]
}

server="" ending=""
trap 'ending=yes; [ -z "$server" ] || kill -TERM "$server" 2>/dev/null || :' TERM INT
while :; do
  had=$(files) renewed=""
  sh "${VALKEY_START:-$here/sentinel.sh}" &
  server=$!
  # Asked to end just before there was anybody to pass that on to.
  if [ -n "$ending" ]; then kill -TERM "$server" 2>/dev/null || :; fi
  while [ -z "$ending$renewed" ] && kill -0 "$server" 2>/dev/null; do
    sleep "${VALKEY_LOOK_S:-2}" &
    wait "$!" || :
    if [ -z "$ending" ] && [ "$(files)" != "$had" ] && has_its_turn && would_do; then
      echo "sentinel_tls.sh: the certificate was renewed, and the Sentinel starts anew with it"
      renewed=yes
      kill -TERM "$server" 2>/dev/null || :
    fi
  done
  # A signal that is forwarded ends the wait, and not the Sentinel at once.
  while :; do
    became=0
    wait "$server" || became=$?
    kill -0 "$server" 2>/dev/null || break
  done
  if [ -n "$ending" ] || [ -z "$renewed" ]; then exit "$became"; fi
done
