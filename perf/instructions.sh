#!/bin/bash
# Counts the instructions of a GET with callgrind, for users with more and more rules: instructions.sh BINARY [OTHER_BINARY ...]
#
# Counted is the way from the received bytes to the reply. The loop around it is not: how many rounds a request takes varies from run to
# run by more than what is looked for. A count is the difference between two runs, one twice as long, so the filling drops out.
#
# Of other binaries, which may have no ACL, only the default user is counted. Valgrind 3.19 hangs in io_uring; 3.27 works.
set -euo pipefail

port=${PORT:-7390}
requests=${REQUESTS:-16000}
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

# The instructions of a node that serves so many GETs: binary, pipeline, rules, requests.
run() {
    timeout -s KILL 300 valgrind --tool=callgrind --toggle-collect='*::run_input' --callgrind-out-file="$folder/counts" \
        "$1" --port "$port" --bind 127.0.0.1 --dir "$folder" --save '' --shards 1 > "$folder/log" 2>&1 &
    until grep -qs 'Ready to accept' "$folder/log"; do
        kill -0 $! 2> /dev/null || { cat "$folder/log" >&2; exit 1; }
        sleep 0.1
    done
    seq -f 'SET key:%012g value' 0 999 | redis-cli -p "$port" > /dev/null
    local login=()
    if [ -n "$3" ]; then
        echo "ACL SETUSER ann on >secret $3" | redis-cli -p "$port" > /dev/null
        login=(--user ann -a secret)
    fi
    redis-benchmark -p "$port" "${login[@]}" -t get -r 1000 -c 1 -P "$2" -n "$4" -q > /dev/null 2>&1 || true
    local stats
    stats=$(redis-cli -p "$port" info stats)
    redis-cli -p "$port" shutdown
    wait
    rm "$folder/log"
    grep -qw "keyspace_hits:$4" <<< "$stats" || { echo "Not all GETs have found their key" >&2; exit 1; }
    awk '/^summary:/ { print $2 }' "$folder/counts"
}

row() {
    printf '| %s | %s |' "$(basename "$1")" "${2:-default user}"
    for pipeline in 1 16; do
        short=$(run "$1" $pipeline "$2" "$requests")
        long=$(run "$1" $pipeline "$2" $((2 * requests)))
        awk "BEGIN { printf \" %.1f |\", ($long - $short) / $requests }"
    done
    echo
}

echo '| binary | rules | pipeline 1 | pipeline 16 |'
echo '| --- | --- | ---: | ---: |'
for other in "${@:2}"; do row "$other" ''; done
row "$1" ''
# The pattern that matches comes last.
four='+@read ~cart:* ~session:* %R~price:* ~queue:mail:*'
row "$1" '~* &* +@all'
for last in '~key:*' '~key:000000*' '~key:* db=0' '~k?y:*[0-9]'; do row "$1" "$four $last"; done
