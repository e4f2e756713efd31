#!/usr/bin/env bash
# Starts a proxy, with the password on standard input.
source "${0%/*}/common.sh"

directives=("$(</etc/ringfort/proxy.conf)")
directives+=("$(with_password requirepass 'backend auth')")
directives+=("$(with_other_password)")
[ "$MODE" = cluster ] || directives+=("$(with_password 'backend sentinel-auth')")

exec ringfort proxy - < <(printf '%s\n' "${directives[@]}")
