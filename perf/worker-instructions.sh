#!/bin/bash
# Counts the instructions of a request on 2 and on 192 workers, with callgrind.
#
# Usage: worker-instructions.sh BINARY...
#
# One connection sends the requests, and only its worker is counted. Its batches are therefore the
# same on any number of workers, and a difference is work that grows with that number. The median
# thread's count is subtracted, because periodic work adds up while callgrind runs 192 workers.
#
# Use an idle machine. Valgrind 3.19 hangs in io_uring; 3.27 works.
set -euo pipefail

[ $# -gt 0 ] || { echo "Usage: $0 BINARY..." >&2; exit 2; }
port=${PORT:-7390}
requests=3200
directory=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -rf "$directory"' EXIT
options=(--bind 127.0.0.1 --save '' --hz 1 --io-spin-us 0 --connection-balancing no --repl-diskless-sync-delay 0)

wait_for_log() {
    for _ in {1..600}; do
        grep -qs "$1" "$directory/log" && return
        sleep 0.1
    done
    cat "$directory/log" >&2
    exit 1
}

# Arguments: the row's name and the command.
row() {
    local load=(redis-benchmark -p "$port" -r 100000000 -c 1 -P 16 -q)
    "${load[@]}" -n 320 "${@:2}" > /dev/null
    callgrind_control --zero "$node" > /dev/null 2>&1
    "${load[@]}" -n $requests "${@:2}" > /dev/null
    callgrind_control --dump "$node" > /dev/null 2>&1
    grep -h '^totals:' "$directory"/counts.*-* | sort -n -k 2 |
        awk -v row="$binary,$workers,$1" -v requests=$requests '{ total[NR] = $2 }
            END { printf "%s,%.0f\n", row, (total[NR] - total[int((NR + 1) / 2)]) / requests }'
    rm "$directory"/counts.*-*
}

echo 'binary,workers,workload,instructions'
for binary; do
    for workers in 2 192; do
        valgrind --tool=callgrind --separate-threads=yes --callgrind-out-file="$directory/counts" \
            "$binary" --port "$port" --dir "$directory" --workers $workers "${options[@]}" > "$directory/log" 2>&1 &
        node=$!
        wait_for_log 'Ready to accept'
        set=(set key:__rand_int__ "$(printf '%064d' 0)")
        row SET "${set[@]}"
        row GET get key:__rand_int__
        row 'INCR of one key' incr counter
        mkdir "$directory/replica"
        "$binary" --port $((port + 1)) --dir "$directory/replica" --workers 1 "${options[@]}" --replicaof 127.0.0.1 "$port" > /dev/null &
        replica=$!
        wait_for_log 'Synchronization with replica .* succeeded'
        row 'SET with a replica' "${set[@]}"
        kill $replica
        used=$(redis-cli -p "$port" info memory | tr -d '\r' | awk -F : '$1 == "used_memory" { print $2 }')
        redis-cli -p "$port" config set maxmemory-policy allkeys-lru maxmemory "$used" > /dev/null
        row 'SET with a full cache' "${set[@]}"
        kill "$node"
        wait
        rm -r "${directory:?}"/*
    done
done
