#!/usr/bin/env bash
# Starts a data node. Its configuration goes to standard input, which keeps the password out of
# process listings and off the volume.
source "${0%/*}/common.sh"
# Process 1 ignores signals that have no handler.
trap exit TERM

self=$POD.$DOMAIN

has_data() {
  [[ $PERSISTENT == true && -d appendonlydir ]]
}

# Whether this node, which the sentinels still regard as the primary, may resume that role. Its
# replicas would copy its data, so it stays down while one of them should take over instead.
may_resume() {
  # The members of a synchronous shard elect only a node that has all committed writes.
  [ "$SYNCHRONOUS" = false ] || return 0
  # The sentinels may consider every replica too stale to promote.
  : "${deadline:=$((SECONDS + FAILURE_TIMEOUT_MS / 1000 + 60))}"
  if has_data && ((SECONDS > deadline)); then
    return 0
  fi
  local member info
  for member in $(members); do
    [ "$member" != "$self" ] || continue
    if ! info=$(ask_node "$member" info replication persistence keyspace); then
      has_data && continue
      wait_because "this node has no data, and $member, which may have some, does not answer"
      return 1
    fi
    if ! has_line "$info" slave_priority:0; then
      wait_because "$member may have newer data, so the sentinels must promote a replica"
      return 1
    fi
    if ! has_data && has_line "$info" 'loading:1|db[0-9]+:.*'; then
      # The data that a restarted replica loaded from its volume is better than none.
      ask_node "$member" config set replica-priority 100 >/dev/null || true
      wait_because "this node has no data, so the sentinels must promote $member"
      return 1
    fi
  done
}

# Makes this replica eligible for promotion once it has its primary's data.
allow_promotion_after_sync() {
  until has_line "$(ask_node 127.0.0.1 info replication)" 'master_link_status:up|role:master' &&
    ask_node 127.0.0.1 config set replica-priority 100 >/dev/null; do
    sleep 1
  done
}

directives=("$(</etc/ringfort/node.conf)")
directives+=("$(with_password requirepass masterauth)")

# A full sync leaves a snapshot, which is stale when the container restarts.
[ "$PERSISTENT" = true ] || rm -f dump.rdb

case $MODE in
  cluster)
    directives+=("cluster-announce-hostname $self")
    ;;
  replicated)
    while true; do
      if ! primary=$(agreed_primary); then
        wait_because "the sentinels have not agreed on a primary"
      elif [ "$primary" != "$self" ]; then
        break
      # Ask again, because a failover may have happened during the checks.
      elif may_resume && [ "$(agreed_primary)" = "$self" ]; then
        break
      fi
    done
    log "The primary is $primary"
    directives+=("replica-announce-ip $self")
    if [ "$primary" != "$self" ]; then
      directives+=("replicaof $primary 6379")
      if [ "$SYNCHRONOUS" = false ]; then
        directives+=("replica-priority 0")
        allow_promotion_after_sync &
      fi
    fi
    ;;
esac

exec ringfort - < <(printf '%s\n' "${directives[@]}")
