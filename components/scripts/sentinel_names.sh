#!/bin/sh
# Keeps the names that the Sentinel of this Pod needs in its /etc/hosts. POSIX shell; needs getent, which every image of
# the server has.
#
# A Sentinel waits for DNS in whatever it does, and who stood still for two seconds does nothing for the next thirty. When
# a node with the primary is lost, and with it one of the Pods that answer for DNS, no Sentinel would ever fail over.
#
# With the argument "begin" it only sees to it that there is such a file, which the Sentinel's container needs to start.
set -eu

kept="${VALKEY_DATA:-/data}/sentinel.conf"
names="${VALKEY_NAMES:-/run/names}"
every_s="${VALKEY_NAMES_EVERY_S:-2}"

[ -s "$names/hosts" ] || cat /etc/hosts >"$names/hosts"
[ "${1:-}" != begin ] || exit 0
# The first process of a container is only ended by what it asks for.
trap 'exit 0' TERM

# What a Pod's names end in, so that DNS is asked once for each and not for all that the resolver would try.
ending=""
while read -r word more; do
  [ "$word" = search ] || continue
  for domain in $more; do
    case "$domain" in svc.*) ending=".${domain#svc.}." ;; esac
  done
done <"${VALKEY_RESOLV_CONF:-/etc/resolv.conf}"

file_of() { # its lines, each with its end
  text=""
  while IFS= read -r line || [ -n "$line" ]; do text="$text$line$newline"; done <"$1"
}

note() { # a name that is needed, once
  case " $all " in *" $1 "*) ;; *) all="$all $1" ;; esac
}

newline="
"
file_of "$names/hosts"
written=$text

# All but the questions to DNS is done by this shell itself: a process more for each line, every two seconds beside every
# Sentinel, is what a node would notice.
while :; do
  # Whom the Sentinel monitors or has met, and itself.
  all="$POD_HOST"
  if [ -f "$kept" ]; then
    while read -r word what _ host _; do
      case "$word $what" in
      "sentinel monitor" | "sentinel known-replica" | "sentinel known-slave" | "sentinel known-sentinel")
        case "$host" in
        *[!A-Za-z0-9.-]* | -* | .*) ;;
        *.svc) note "$host" ;;
        esac
        ;;
      esac
    done <"$kept"
  fi

  for name in $all; do getent hosts "$name$ending" >"$names/$name.new" 2>/dev/null & done
  wait

  # What was found before stays where DNS says nothing. An address that two are said to have is the former one of either:
  # a vote must not count for another.
  lines="" seen="" twice=""
  for name in $all; do
    { read -r address _ <"$names/$name.new"; } 2>/dev/null || address=""
    case "$address" in
    "") { read -r address <"$names/$name"; } 2>/dev/null || continue ;;
    *) echo "$address" >"$names/$name" ;;
    esac
    case "$seen " in *" $address "*) twice="$twice $address" ;; esac
    seen="$seen $address" lines="$lines$address $name$newline"
  done
  file_of /etc/hosts
  while read -r address name; do
    case "$twice " in *" $address "*) ;; *) text="$text${address:+$address $name$newline}" ;; esac
  done <<END
$lines
END
  # In place, since the other container has this very file.
  if [ "$text" != "$written" ]; then
    printf '%s' "$text" >"$names/hosts"
    written=$text
  fi
  sleep "$every_s" &
  wait "$!"
done
