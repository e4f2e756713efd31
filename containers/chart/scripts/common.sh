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

# Prints the host names of this shard's nodes. Their number is in a file, because changing a
# variable would restart the pods.
members() {
  local prefix=$RELEASE
  [ "$MODE" != cluster ] || prefix=${POD%-*}
  seq -f "$prefix-%g.$DOMAIN" 0 $(($(</etc/ringfort/members) - 1))
}

sentinels() {
  seq -f "$RELEASE-sentinel-%g.$DOMAIN" 0 2
}

# pod ROLE ARGUMENT...: runs `ringfort pod` for this pod's node or sentinel.
pod() {
  local port=6379 options=("${tls[@]}")
  [ "$1" != sentinel ] || port=26379
  [ "$MODE" = standalone ] || options+=(--members "$(members | paste -sd ,)")
  [ "$MODE" != replicated ] || options+=(--sentinels "$(sentinels | sed 's/$/:26379/' | paste -sd ,)")
  [ "$MODE" != cluster ] || options+=(--seeds "$(seq -s , -f "$RELEASE-shard-%g-0.$DOMAIN" 0 2)")
  [ "${PERSISTENT:-}" != true ] || options+=(--volume /data)
  [ "${SYNCHRONOUS:-}" != true ] || options+=(--synchronous)
  ringfort pod "$POD.$DOMAIN:$port" "${options[@]}" "${@:2}"
}

# Prints $1 as an argument of a directive. Every byte is escaped, so that a password can contain
# spaces, quotes and line breaks.
quoted() {
  printf '"%s"' "$(printf %s "$1" | od -An -v -tx1 | tr -d '\n' | sed 's/ /\\x/g')"
}

# Prints each argument as a directive that takes the password.
with_password() {
  [ -v REDISCLI_AUTH ] || return 0
  if [ -z "$REDISCLI_AUTH" ]; then
    log "The password in the Secret is empty. To run without one, set auth.enabled=false."
    exit 1
  fi
  local directive
  for directive; do
    echo "$directive $(quoted "$REDISCLI_AUTH")"
  done
}

# While the password changes, pods with either one must work together. Prints a directive that
# accepts both.
with_other_password() {
  [ -n "${OTHER_PASSWORD:-}" ] || return 0
  echo "user default on $(quoted ">$REDISCLI_AUTH") $(quoted ">$OTHER_PASSWORD") ~* &* +@all"
}
