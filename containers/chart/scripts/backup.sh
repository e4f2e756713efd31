#!/usr/bin/env bash
# Takes a backup into a directory named after the time, and then deletes all but the newest KEEP.
# The backups of a new release must not displace those of the old one. So those without keys are
# counted separately, and the last one before most keys have vanished stays.
# The arguments are the source for `ringfort backup`, or alternative sources separated by commas.
source "${0%/*}/common.sh"
source "${0%/*}/backups.sh"

mkdir -p "$backup_volume/$RELEASE"
cd "$backup_volume/$RELEASE"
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
    full=$(last_full_backup .)
    for old in $(backups . 1 | head -n "-$KEEP") $(backups . 0 0 | head -n "-$KEEP"); do
      if [ "$old" = "$full" ]; then
        log "Keeping $RELEASE/${old#./}, because all later backups have far fewer keys"
      else
        rm -r "$old"
      fi
    done
    exit
  fi
done
rm -rf .partial
exit 1
