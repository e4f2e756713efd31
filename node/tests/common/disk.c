/* Loaded into a node by LD_PRELOAD (see disk.rs): the disk under its increments. It fails or hangs while a file of that name is in the
 * node's directory, and notes there how much of each increment was synced. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* The file's name without its folder; NULL if it is no increment. */
static const char *increment(int fd, char path[PATH_MAX]) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    path[length < 0 ? 0 : length] = 0;
    return strstr(path, ".incr.aof") ? strrchr(path, '/') + 1 : NULL;
}

static int is_told(const char *name) { return access(name, F_OK) == 0; }

ssize_t writev(int fd, const struct iovec *pieces, int count) {
    static int is_torn;
    char path[PATH_MAX];
    if (!is_told("WriteFails") || !increment(fd, path)) return syscall(SYS_writev, fd, pieces, count);
    /* The first time a part of a command gets through. */
    if (!is_torn++) return write(fd, pieces[0].iov_base, (pieces[0].iov_len + 1) / 2);
    errno = EIO;
    return -1;
}

/* The file ClusterStateSyncIsHanging tells the test that the fault has taken effect. */
static void hang_on_cluster_state(int fd) {
    char path[PATH_MAX];
    if (!is_told("ClusterStateSyncHangs") || increment(fd, path) || !strstr(path, "nodes.conf")) return;
    close(creat("ClusterStateSyncIsHanging", 0600));
    while (is_told("ClusterStateSyncHangs")) usleep(1000);
}

int fsync(int fd) {
    struct stat file;
    hang_on_cluster_state(fd);
    if (!is_told("DirectorySyncUnsupported") || fstat(fd, &file) || !S_ISDIR(file.st_mode))
        return syscall(SYS_fsync, fd);
    errno = EINVAL;
    return -1;
}

int fdatasync(int fd) {
    char path[PATH_MAX];
    struct stat before;
    hang_on_cluster_state(fd);
    const char *name = increment(fd, path);
    if (!name || fstat(fd, &before)) return syscall(SYS_fdatasync, fd);
    while (is_told("SyncHangs")) usleep(1000);
    if (is_told("SyncFails")) {
        errno = EIO;
        return -1;
    }
    int notes = open("synced", O_WRONLY | O_APPEND | O_CREAT, 0600);
    /* Lines of 64 bytes never lie on two pages, between which a kill could come. */
    dprintf(notes, "%-50s %12lld\n", name, (long long)before.st_size);
    return close(notes);
}
