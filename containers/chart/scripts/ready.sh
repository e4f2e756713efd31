#!/usr/bin/env bash
# The readiness probe of the role $1. The reason for a failure appears in the pod's events.
source "${0%/*}/common.sh"

if [ "$1" = proxy ]; then
  exec timeout 3 redis-cli "${tls[@]}" -e ping
fi
pod "$1" ready
