/* Makes io_uring_setup fail as it does above RLIMIT_MEMLOCK. Only some kernels count rings
 * against that limit. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <sys/syscall.h>

long syscall(long number, long a, long b, long c, long d, long e, long f) {
    if (number == SYS_io_uring_setup) {
        errno = ENOMEM;
        return -1;
    }
    long (*next)(long, ...) = dlsym(RTLD_NEXT, "syscall");
    return next(number, a, b, c, d, e, f);
}
