#!/bin/sh
# Runs sentinel.sh, and restarts the Sentinel when its certificate is renewed, because a Sentinel cannot reload it.
# POSIX sh; requires the tools of sentinel.sh, `base64` and `timeout`.
#
# A restarted Sentinel reconnects, and would mark a primary as down if the new files cannot verify it. The restart
# therefore waits until the files are usable, and verify every monitored primary. To stagger the restarts, each Sentinel
# uses its own 10 s slot of a 50 s cycle.
set -eu

script_dir="${0%/*}"
tls="$VALKEY_TLS"
state_file="${VALKEY_DATA:-/data}/sentinel.conf"
client_cas="${VALKEY_CLIENT_CAS:-}"
trusted="${VALKEY_DATA:-/data}/trusted.crt"
slot_s="${VALKEY_RESTART_SLOT_S:-10}"

tls_hash() {
  cat "$tls/ca.crt" "$tls/tls.crt" "$tls/tls.key" ${client_cas:+"$client_cas"/*.crt} 2>/dev/null | sha256sum
}

# Prints each marker and each body of PEM file $1 on a line of its own, wherever the file has its line ends.
pem_parts() {
  tr -d ' \t\r\n' <"$1" | tr -s '-' '\n'
}

# Prints the certificates in file $1 with OpenSSL's trust settings for clients only, as client_cas.py does for servers.
# A CA in the Sentinel's own chain gets no settings, because it must also verify the servers.
only_for_clients() {
  own_chain=$(pem_parts "$tls/tls.crt") body=""
  pem_parts "$1" | while read -r part; do
    if [ "$part" = ENDCERTIFICATE ]; then
      echo "-----BEGIN TRUSTED CERTIFICATE-----"
      {
        echo "$body" | base64 -d || :
        case "$own_chain" in
        *"$body"*) ;;
        *) printf '\060\014\060\012\006\010\053\006\001\005\005\007\003\002' ;;
        esac
      } | base64
      echo "-----END TRUSTED CERTIFICATE-----"
    fi
    body="$part"
  done
}

# Writes the CAs that a Sentinel with `clientAuth.ca` trusts. It omits a source with which it could not start.
write_trusted_cas() {
  { cat "$tls/ca.crt" && echo; } >"$trusted"
  for source in "$client_cas"/*.crt; do
    [ -f "$source" ] || continue
    { cat "$trusted" && only_for_clients "$source"; } >"$trusted.new"
    # A test server that was only slow has been killed. One that rejects its settings exits with 1.
    if is_usable "$trusted.new" || [ "$test_status" -ne 1 ]; then
      mv -f "$trusted.new" "$trusted"
    else
      echo "sentinel_tls.sh: not trusting $source: a server cannot load it"
    fi
  done
}

# Succeeds if a server replies to PING over TLS with the current files.
responds() {
  reply=$(echo PING | timeout 3 "${VALKEY_CLI:-valkey-cli}" --tls --cacert "$tls/ca.crt" --cert "$tls/tls.crt" \
    --key "$tls/tls.key" "$@" 2>&1) || :
  case "$reply" in
  *PONG* | *NOAUTH* | *NOPERM*) return 0 ;;
  *) return 1 ;;
  esac
}

# Succeeds if the current files work on both sides of a connection. The image has no `openssl`, so this starts a server
# without users on the loopback address. Its port varies, in case a sidecar uses one of them. $1 has the CAs.
is_usable() {
  test_port=$((27000 + $(date +%s) % 1000))
  "${VALKEY_SERVER:-valkey-server}" --port 0 --bind 127.0.0.1 --tls-port "$test_port" --tls-auth-clients yes \
    --tls-ca-cert-file "$1" --tls-cert-file "$tls/tls.crt" --tls-key-file "$tls/tls.key" \
    --dir / --save "" --user default off >/dev/null 2>&1 &
  test_server=$! usable=""
  for _ in 1 2 3 4 5; do
    sleep 0.2
    if responds -h 127.0.0.1 -p "$test_port"; then usable=yes && break; fi
  done
  kill -KILL "$test_server" 2>/dev/null || :
  test_status=0
  wait "$test_server" 2>/dev/null || test_status=$?
  [ -n "$usable" ]
}

can_restart() {
  if ! is_usable "$tls/ca.crt"; then
    [ "$reported_hash" = "$(tls_hash)" ] || echo "sentinel_tls.sh: keeping the previous certificate: $reply"
    reported_hash=$(tls_hash)
    return 1
  fi
  while read -r keyword option _ host port _; do
    if [ "$keyword $option" != "sentinel monitor" ]; then continue; fi
    # An unreachable primary is already marked as down, so it does not delay the restart.
    if responds --insecure -h "$host" -p "$port"; then responds -h "$host" -p "$port" || return 1; fi
  done <"$state_file"
}

in_restart_slot() {
  now=$(date +%s)
  [ $((now / slot_s % 5)) -eq $((${POD_NAME##*-} % 5)) ]
}

server="" terminating="" reported_hash=""
trap 'terminating=yes; [ -z "$server" ] || kill -TERM "$server" 2>/dev/null || :' TERM INT
while :; do
  loaded_hash=$(tls_hash) renewed=""
  [ -z "$client_cas" ] || write_trusted_cas
  sh "${VALKEY_START:-$script_dir/sentinel.sh}" &
  server=$!
  # Forward a signal that arrived before the Sentinel was started.
  if [ -n "$terminating" ]; then kill -TERM "$server" 2>/dev/null || :; fi
  while [ -z "$terminating$renewed" ] && kill -0 "$server" 2>/dev/null; do
    sleep "${VALKEY_POLL_S:-2}" &
    wait "$!" || :
    if [ -z "$terminating" ] && [ "$(tls_hash)" != "$loaded_hash" ] && in_restart_slot && can_restart; then
      echo "sentinel_tls.sh: restarting the Sentinel: the certificate was renewed"
      renewed=yes
      kill -TERM "$server" 2>/dev/null || :
    fi
  done
  # A trapped signal interrupts `wait`, so repeat it until the process has exited.
  while :; do
    exit_code=0
    wait "$server" || exit_code=$?
    kill -0 "$server" 2>/dev/null || break
  done
  if [ -n "$terminating" ] || [ -z "$renewed" ]; then exit "$exit_code"; fi
done
