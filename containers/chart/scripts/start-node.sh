#!/usr/bin/env bash
# Starts a data node. Its configuration goes to standard input, which keeps the password out of
# process listings and off the volume.
source "${0%/*}/common.sh"
# Process 1 ignores signals that have no handler.
trap exit TERM

self=$POD.$DOMAIN

directives=("$(</etc/ringfort/node.conf)")
directives+=("$(with_password requirepass masterauth)")
directives+=("$(with_other_password)")

# A full sync leaves a snapshot, which is stale when the container restarts.
[ "$PERSISTENT" = true ] || rm -f dump.rdb

case $MODE in
  cluster)
    directives+=("cluster-announce-hostname $self")
    pod node join &
    ;;
  replicated)
    # Unlike a command substitution, `read` lets a signal end the wait.
    {
      read -r primary _
      read -r precaution || true
    } < <(pod node start --wait $((FAILURE_TIMEOUT_MS / 1000 + 60)))
    directives+=("$precaution" "replica-announce-ip $self")
    if [ "$primary" != "$self" ]; then
      directives+=("replicaof $primary 6379")
      if [ "$SYNCHRONOUS" = false ]; then
        directives+=("replica-priority 0")
        pod node join &
      fi
    fi
    ;;
esac

exec ringfort - < <(printf '%s\n' "${directives[@]}")
