#!/bin/bash
# Counts the instructions that synchronous replication adds to a request, with callgrind.
#
# Usage: durability-instructions.sh BINARY BASELINE
#
# A SET on BINARY is compared with one on BASELINE, which need not have the feature. A GET is
# compared between K = 0 and K = 1, with one replica. Each CSV row has the instructions per request
# from the received bytes to the reply, and those of the whole process.
#
# Use an idle machine or `chrt --rr 1`: a connection that is preempted exceeds its time budget, and
# parses the rest of its pipeline again. Valgrind 3.19 hangs in io_uring; 3.27 works.
set -euo pipefail

[ $# = 2 ] || { echo "Usage: $0 BINARY BASELINE" >&2; exit 2; }
port=${PORT:-7390}
requests=32000
directory=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -rf "$directory"' EXIT

# Waits until the primary, whose process ID is $1, has logged $2.
wait_for_log() {
    for _ in {1..600}; do
        grep -qs "$2" "$directory/log" && return
        kill -0 "$1" 2> /dev/null || break
        sleep 0.1
    done
    cat "$directory/log" >&2
    exit 1
}

# Arguments: binary, command, pipeline depth, and K for a primary with a replica.
row() {
    local options=(--bind 127.0.0.1 --save '' --shards 1 --io-spin-us 0 --repl-diskless-sync-delay 0)
    [ -z "${4:-}" ] || options+=(--min-sync-replicas "$4")
    valgrind --tool=callgrind --callgrind-out-file="$directory/counts" \
        "$1" --port "$port" --dir "$directory" "${options[@]}" > "$directory/log" 2>&1 &
    local primary=$!
    wait_for_log $primary 'Ready to accept'
    if [ -n "${4:-}" ]; then
        mkdir "$directory/replica"
        "$1" --port $((port + 1)) --dir "$directory/replica" "${options[@]}" --replicaof 127.0.0.1 "$port" > /dev/null &
        # An earlier release, as the baseline, logs the second text.
        wait_for_log $primary 'Replica .* is online\|Synchronization with replica .* succeeded'
        [ "$4" = 0 ] || wait_for_log $primary 'Synchronous replication: ok'
    fi
    seq -f 'SET key:%012g xxx' 0 999 | redis-cli -p "$port" > /dev/null
    [ "$(redis-cli -p "$port" dbsize)" = 1000 ] || { echo "Some keys were not set" >&2; exit 1; }

    local load=(redis-benchmark -p "$port" -t "$2" -r 1000 -c 50 -P "$3" -q)
    "${load[@]}" -n 1600 > /dev/null
    callgrind_control --zero $primary > /dev/null 2>&1
    "${load[@]}" -n $requests > /dev/null
    callgrind_control --dump $primary > /dev/null 2>&1
    jobs -pr | xargs kill
    wait

    printf '%s,%s,%s,%s,' "$1" "$2" "$3" "${4:-0}"
    callgrind_annotate --auto=no --inclusive=yes "$directory/counts.1" | tr -d , | awk -v requests=$requests '
        /PROGRAM TOTALS/ { process = $1 }
        /::run_input/ && !command { command = $1 }
        END { printf "%.1f,%.1f\n", command / requests, process / requests }'
    rm -r "${directory:?}"/*
}

echo 'binary,command,pipeline,K,command path,whole process'
for _ in $(seq "${ROUNDS:-5}"); do
    for pipeline in 1 16; do
        row "$2" set $pipeline
        row "$1" set $pipeline
        row "$1" get $pipeline 0
        row "$1" get $pipeline 1
    done
done
