/* Loaded by LD_PRELOAD (see disk_geometry.rs): every block device in sysfs resolves to a directory
 * without a "queue" subdirectory, as a partition does. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <string.h>

char *realpath(const char *path, char *resolved) {
    char *found = canonicalize_file_name(strstr(path, "/sys/dev/block/") ? "." : path);
    if (!found || !resolved) return found;
    strcpy(resolved, found);
    free(found);
    return resolved;
}
