# shellcheck shell=bash
# Functions for the scripts of this directory. The chart's templates set the upper-case variables.
set -euo pipefail

# redis-cli and Ringfort's tools have the same TLS options.
tls=()
if [ -d /tls ]; then
  tls=(--tls --cacert /tls/ca.crt --cert /tls/tls.crt --key /tls/tls.key)
fi

log() {
  echo "$*" >&2
}

# Logs the reason for a wait when it changes, and pauses before the next attempt.
wait_because() {
  [ "$*" = "${last_reason:-}" ] || log "Waiting: $*"
  last_reason=$*
  sleep 1
}

# ask HOST PORT COMMAND...: prints the reply. Fails on an error reply, or without a timely one.
ask() {
  timeout 3 redis-cli "${tls[@]}" -e -h "$1" -p "$2" "${@:3}" 2>/dev/null | tr -d '\r'
}

ask_node() {
  ask "$1" 6379 "${@:2}"
}

ask_sentinel() {
  ask "$1" 26379 "${@:2}"
}

# has_line TEXT PATTERN: whether a whole line matches the extended regular expression.
has_line() {
  grep -Eqx "$2" <<<"$1"
}

# Prints the host names of the data nodes in replicated mode. The number is in a file, because
# changing a variable would restart the pods.
members() {
  seq -f "$RELEASE-%g.$DOMAIN" 0 $(($(</etc/ringfort/members) - 1))
}

sentinels() {
  seq -f "$RELEASE-sentinel-%g.$DOMAIN" 0 2
}

# Prints "EPOCH HOST" of the primary for each sentinel that answers, the latest epoch first. Fails
# while one of them runs a failover.
sentinel_views() {
  local sentinel reply
  for sentinel in $(sentinels); do
    reply=$(ask_sentinel "$sentinel" sentinel master main | paste -d ' ' - -) || continue
    ! has_line "$reply" 'flags .*failover_in_progress.*' || exit 1
    echo "$(sed -n 's/^config-epoch //p' <<<"$reply") $(sed -n 's/^ip //p' <<<"$reply")"
  done | sort -rn
}

# Prints the primary's host name. Fails unless a majority of the sentinels names the latest one.
agreed_primary() {
  local views
  mapfile -t views < <(sentinel_views || echo failover)
  [[ ${#views[@]} -ge 2 && ${views[0]} == "${views[1]}" && ${views[-1]} != failover ]] || return 1
  echo "${views[0]#* }"
}

# Prints each argument as a directive that takes the password. Every byte is escaped, so that the
# password can contain spaces, quotes and line breaks.
with_password() {
  [ -v REDISCLI_AUTH ] || return 0
  if [ -z "$REDISCLI_AUTH" ]; then
    log "The password in the Secret is empty. To run without one, set auth.enabled=false."
    exit 1
  fi
  local escaped directive
  escaped=$(printf %s "$REDISCLI_AUTH" | od -An -v -tx1 | tr -d '\n' | sed 's/ /\\x/g')
  for directive; do
    printf '%s "%s"\n' "$directive" "$escaped"
  done
}
