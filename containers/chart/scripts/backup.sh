#!/usr/bin/env bash
# Takes a backup into a directory named after the time, and then deletes all but the newest KEEP.
# The arguments are the source for `ringfort backup`, or alternative sources separated by commas.
source "${0%/*}/common.sh"

mkdir -p "/backups/$RELEASE"
cd "/backups/$RELEASE"
# A Job that was created by hand can overlap with a scheduled one.
exec 9>.lock
flock 9

IFS=, read -ra sources <<<"$1"
for source in "${sources[@]}"; do
  rm -rf .partial
  name=$(date -u +%Y%m%dT%H%M%SZ)
  if ringfort backup "${tls[@]}" "${@:2}" "$source" .partial; then
    mv -T .partial "$name"
    log "Stored the backup $RELEASE/$name"
    printf '%s\n' [0-9]*T[0-9]*Z | head -n "-$KEEP" | xargs -r rm -r
    exit
  fi
done
rm -rf .partial
exit 1
