#!/usr/bin/env bash
# Restores BACKUP, a directory on the volume, or else this release's newest backup, to the server $1.
source "${0%/*}/common.sh"
source "${0%/*}/backups.sh"

cd "$backup_volume"
backup=${BACKUP:-$(printf '%s\n' "$RELEASE"/[0-9]*T[0-9]*Z | tail -n 1)}
if [ ! -d "$backup" ]; then
  log "There is no backup $backup. The volume has: $(find . -maxdepth 3 -name manifest.json -printf '%h ')"
  exit 1
fi
# A new release with the old name backs up its few keys on schedule.
if [ -z "${BACKUP:-}" ]; then
  full=$(last_full_backup "$RELEASE")
  if (($(keys_of "$backup") * 10 < $(keys_of "$full"))); then
    log "The newest backup, $backup, has $(keys_of "$backup") keys, and an older one has $(keys_of "$full")."
    log "To restore the older one, set the Job's variable BACKUP to $full. To restore the newest, set it to that."
    exit 1
  fi
fi
log "Restoring $backup"
exec ringfort restore "${tls[@]}" "$backup" "$1"
