/* Makes io_uring_setup fail as it does above RLIMIT_MEMLOCK. Only some kernels count rings
 * against that limit. If ONLY_THREAD is set, only the thread of that name is affected. If
 * RING_ERRNO is set, the call fails with that error instead. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

static int is_affected_thread(void) {
    const char *only = getenv("ONLY_THREAD");
    char name[16];
    return !only || (prctl(PR_GET_NAME, name) == 0 && strcmp(name, only) == 0);
}

long syscall(long number, long a, long b, long c, long d, long e, long f) {
    if (number == SYS_io_uring_setup && is_affected_thread()) {
        const char *chosen = getenv("RING_ERRNO");
        errno = chosen ? atoi(chosen) : ENOMEM;
        return -1;
    }
    long (*next)(long, ...) = dlsym(RTLD_NEXT, "syscall");
    return next(number, a, b, c, d, e, f);
}
