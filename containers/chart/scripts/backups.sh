# shellcheck shell=bash
# What backup.sh and restore.sh share. It is not in common.sh, whose changes restart the servers.

# shellcheck disable=SC2034 # The scripts that include this file use it.
backup_volume=${BACKUP_VOLUME:-/backups}

# Prints the number of keys in the backup $1.
keys_of() {
  local keys total=0
  while read -r keys; do
    total=$((total + keys))
  done < <(sed -En 's/^ *"keys": *([0-9]+).*/\1/p' "$1/manifest.json")
  echo "$total"
}

# backups DIRECTORY [MIN [MAX]]: prints the backups with so many keys, the oldest first.
backups() {
  local backup keys
  for backup in "$1"/[0-9]*T[0-9]*Z; do
    [ -d "$backup" ] || continue
    keys=$(keys_of "$backup")
    ((keys < ${2:-0} || keys > ${3:-keys})) || echo "$backup"
  done
}

# Prints the newest backup in the directory $1 that has at least half as many keys as the largest.
# Any later one may be that of a new release, or of one that has lost its data.
last_full_backup() {
  local backup keys most=0
  for backup in $(backups "$1"); do
    keys=$(keys_of "$backup")
    ((keys <= most)) || most=$keys
  done
  backups "$1" $(((most + 1) / 2)) | tail -n 1
}
