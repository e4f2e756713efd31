#!/usr/bin/env bash
# Restores BACKUP, a directory on the volume, or else this release's newest backup, to the server $1.
source "${0%/*}/common.sh"

cd /backups
backup=${BACKUP:-$(printf '%s\n' "$RELEASE"/[0-9]*T[0-9]*Z | tail -n 1)}
if [ ! -d "$backup" ]; then
  log "There is no backup $backup. The volume has: $(find . -maxdepth 3 -name manifest.json -printf '%h ')"
  exit 1
fi
log "Restoring $backup"
exec ringfort restore "${tls[@]}" "$backup" "$1"
