#!/usr/bin/env bash
# Runs before the role $1 gets SIGTERM, for at most HANDOVER_SECONDS.
source "${0%/*}/common.sh"
# The output of a hook is discarded, so write to the container's log.
exec 2>/proc/1/fd/2 || true

if [ "$1" = proxy ]; then
  # New connections arrive until every host has removed this pod from the Service.
  exec sleep 5
fi
pod "$1" stop --wait "$HANDOVER_SECONDS" --service "$DOMAIN"
