#!/usr/bin/env bash
# The readiness probe of the role $1. A rolling update or an eviction may stop the next pod once
# this one is ready, so a replica must be able to take over by then.
source "${0%/*}/common.sh"

# The message appears in the pod's events.
unready() {
  echo "$*"
  exit 1
}

case $1 in
  proxy)
    ask_node 127.0.0.1 ping || unready "the proxy does not answer"
    ;;
  sentinel)
    ask_sentinel 127.0.0.1 sentinel ckquorum main || unready "the sentinel has no quorum"
    ;;
  node)
    info=$(ask_node 127.0.0.1 info persistence replication) || unready "the node does not answer"
    has_line "$info" loading:0 || unready "the node is loading its data"
    has_line "$info" 'role:master|master_link_status:up' || unready "the replica has not synced"
    ! has_line "$info" slave_priority:0 || unready "the replica cannot be promoted"
    if [ "$MODE" = cluster ]; then
      cluster=$(ask_node 127.0.0.1 cluster info)
      # Helm can wait for new pods before it runs the Job that makes them members.
      ! has_line "$cluster" cluster_slots_assigned:0 || exit 0
      has_line "$cluster" cluster_state:ok || unready "the cluster is down"
    fi
    if has_line "$info" 'quorum_status:(no-quorum|candidate|waiting)|quorum_log_complete:0'; then
      unready "the node is not part of a quorum: $(grep ^quorum_reason: <<<"$info")"
    fi
    ;;
esac
