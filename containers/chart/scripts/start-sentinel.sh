#!/usr/bin/env bash
# Starts a sentinel with the chart's current settings, and the primary and epochs that it last knew.
source "${0%/*}/common.sh"
# Process 1 ignores signals that have no handler.
trap exit TERM
# A sentinel stores the password in its file.
umask 077

self=$POD.$DOMAIN

# Prints "EPOCH HOST" of the primary, for a sentinel without a state of its own.
discover() {
  local views member role
  views=$(sentinel_views) || return 1
  if [ -n "$views" ]; then
    head -n 1 <<<"$views"
    return
  fi
  local followed='' is_complete=true
  for member in $(members); do
    getent hosts "$member" >/dev/null || is_complete=false
    role=$(ask_node "$member" role) || continue
    if [[ $role == master* ]]; then
      echo "0 $member"
      return
    fi
    followed=$(sed -n 2p <<<"$role")
  done
  # No data node starts before the sentinels, so a new release gets here.
  [[ -n $followed || $is_complete == true ]] && echo "0 ${followed:-$RELEASE-0.$DOMAIN}"
}

# An ID that depends only on the name lets every sentinel know the others from the start.
id_of() {
  sha1sum <<<"$1" | cut -c 1-40
}

if [ -s sentinel.conf ]; then
  primary=$(sed -n 's/^sentinel monitor main \([^ ]*\) .*/\1/p' sentinel.conf)
  epochs=$(sed -En '/^sentinel (config|leader|current)-epoch /p' sentinel.conf)
else
  until found=$(discover); do
    wait_because "the primary is unknown, and a failover is running or a data pod has no address"
  done
  primary=${found#* }
  epochs="sentinel config-epoch main ${found% *}"
fi

{
  echo "sentinel monitor main $primary 6379 2"
  echo "$epochs"
  cat /etc/ringfort/sentinel.conf
  with_password requirepass 'sentinel auth-pass main'
  echo "sentinel announce-ip $self"
  echo "sentinel myid $(id_of "$self")"
  for sentinel in $(sentinels); do
    [ "$sentinel" = "$self" ] || echo "sentinel known-sentinel main $sentinel 26379 $(id_of "$sentinel")"
  done
  # Only a running primary could tell the sentinel about its replicas.
  for member in $(members); do
    [ "$member" = "$primary" ] || echo "sentinel known-replica main $member 6379"
  done
} >sentinel.new
sync sentinel.new
mv sentinel.new sentinel.conf

exec ringfort sentinel.conf --sentinel
