#!/usr/bin/env bash
# Runs before the role $1 gets SIGTERM, for at most HANDOVER_SECONDS.
#
# A primary keeps serving until a replica has taken over with all its writes. Readiness alone does
# not ensure that there is one: a rolling update of a Parallel StatefulSet stops a pod although one
# with a lower ordinal is unready.
source "${0%/*}/common.sh"
# The output of a hook is discarded, so write to the container's log.
exec 2>/proc/1/fd/2 || true

self=$POD.$DOMAIN

# These functions succeed once the process can stop.

sentinel_can_stop() {
  ! has_line "$(ask_sentinel 127.0.0.1 sentinel master main)" '.*failover_in_progress.*'
}

replicated_can_stop() {
  local info primary sentinel
  info=$(ask_node 127.0.0.1 info replication) || return 0
  if has_line "$info" role:slave; then
    [ -v was_primary ] || return 0
    primary=$(agreed_primary) && [ "$primary" != "$self" ]
    return
  fi
  was_primary=true
  # Without a majority, or during another failover, a request would only compete.
  [ "$(agreed_primary)" = "$self" ] || return 1
  for sentinel in $(sentinels | shuf); do
    ! ask_sentinel "$sentinel" sentinel failover main coordinated >/dev/null || break
  done
  return 1
}

cluster_can_stop() {
  local nodes id replicas replica
  nodes=$(ask_node 127.0.0.1 cluster nodes) || return 0
  # The slots follow the eighth field.
  id=$(awk '$3 ~ /myself,master/ && NF > 8 { print $1 }' <<<"$nodes")
  [ -n "$id" ] || return 0
  # The highest ordinal comes first, because a rolling update has already replaced it.
  replicas=$(awk -v id="$id" '$4 == id { split($2, address, ","); print address[2] }' <<<"$nodes" | sort -r)
  [ -n "$replicas" ] || return 0
  # A new request would restart an attempt, which can take five seconds.
  ((SECONDS >= ${next_attempt:-0})) || return 1
  for replica in $replicas; do
    if has_line "$(ask_node "$replica" info replication)" master_link_status:up &&
      ask_node "$replica" cluster failover >/dev/null; then
      next_attempt=$((SECONDS + 7 + RANDOM % 3))
      break
    fi
  done
  return 1
}

case $1 in
  proxy)
    # New connections arrive until every host has removed this pod from the Service.
    exec sleep 5
    ;;
  sentinel) can_stop=sentinel_can_stop ;;
  node) can_stop=${MODE}_can_stop ;;
esac

failed_lookups=0
until "$can_stop"; do
  if ((SECONDS >= HANDOVER_SECONDS)); then
    log "Stopping although no failover has completed in $HANDOVER_SECONDS seconds"
    exit
  fi
  # Uninstalling the release deletes its Service, and no successor will come.
  if getent hosts "$DOMAIN" >/dev/null; then failed_lookups=0; else failed_lookups=$((failed_lookups + 1)); fi
  ((failed_lookups < 5)) || exit 0
  wait_because "a failover must complete before this pod stops"
done
