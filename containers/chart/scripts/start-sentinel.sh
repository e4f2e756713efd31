#!/usr/bin/env bash
# Starts a sentinel with the chart's current settings, and the primary and epochs that it last knew.
source "${0%/*}/common.sh"
# Process 1 ignores signals that have no handler.
trap exit TERM
# A sentinel stores the password in its file.
umask 077

self=$POD.$DOMAIN

# An ID that depends only on the name lets every sentinel know the others from the start.
id_of() {
  sha1sum <<<"$1" | cut -c 1-40
}

if [ -s sentinel.conf ]; then
  primary=$(sed -n 's/^sentinel monitor main \([^ ]*\) .*/\1/p' sentinel.conf)
  epochs=$(sed -En '/^sentinel (config|leader|current)-epoch /p' sentinel.conf)
  guess=$(sed -n '/^user primary-is-guessed /p' sentinel.conf)
else
  {
    read -r primary _ epoch
    read -r guess || true
  } < <(pod sentinel start)
  epochs="sentinel config-epoch main $epoch"
fi

{
  echo "sentinel monitor main $primary 6379 2"
  echo "$epochs"
  echo "$guess"
  cat /etc/ringfort/sentinel.conf
  with_password requirepass 'sentinel auth-pass main'
  with_other_password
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

# A guess stays marked until the sentinel has seen the primary running.
if [ -n "$guess" ]; then
  pod sentinel join &
fi

exec ringfort sentinel.conf --sentinel
