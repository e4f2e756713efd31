#!/bin/bash
# Counts the instructions of a GET with callgrind, under increasingly complex ACL rules.
#
# Usage: instructions.sh BINARY [OTHER_BINARY ...]
#
# Only the path from the received bytes to the reply is counted. The event loop is excluded, because
# its iterations per request vary between runs by more than the effect being measured. Each count is
# the difference between two runs, one twice as long as the other, which cancels out the setup.
#
# Other binaries may lack ACL support, so they are measured with the default user only.
# Valgrind 3.19 hangs in io_uring; 3.27 works.
set -euo pipefail

port=${PORT:-7390}
requests=${REQUESTS:-16000}
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT

# Prints the instruction count of one run. Arguments: binary, pipeline depth, ACL rules, GETs.
run() {
    timeout -s KILL 300 valgrind --tool=callgrind --toggle-collect='*::run_input' --callgrind-out-file="$directory/counts" \
        "$1" --port "$port" --bind 127.0.0.1 --dir "$directory" --save '' --shards 1 > "$directory/log" 2>&1 &
    until grep -qs 'Ready to accept' "$directory/log"; do
        kill -0 $! 2> /dev/null || { cat "$directory/log" >&2; exit 1; }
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
    rm "$directory/log"
    grep -qw "keyspace_hits:$4" <<< "$stats" || { echo "Some GETs missed their key" >&2; exit 1; }
    awk '/^summary:/ { print $2 }' "$directory/counts"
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
