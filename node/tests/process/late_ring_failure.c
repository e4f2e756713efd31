/* Lets the thread for file I/O create one io_uring, and then fails as above RLIMIT_MEMLOCK. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

static int is_file_thread(void) {
    char name[16];
    return prctl(PR_GET_NAME, name) == 0 && strcmp(name, "ringfort-files") == 0;
}

long syscall(long number, long a, long b, long c, long d, long e, long f) {
    static int rings;
    if (number == SYS_io_uring_setup && is_file_thread() && ++rings > 1) {
        errno = ENOMEM;
        return -1;
    }
    long (*next)(long, ...) = dlsym(RTLD_NEXT, "syscall");
    return next(number, a, b, c, d, e, f);
}
