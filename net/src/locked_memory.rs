//! The limit on the memory that all processes of a user may lock together (`ulimit -l`, usually 8
//! MiB).
//!
//! Memory registered with an io_uring counts towards it, and a partly registered huge page counts
//! in full. Since Linux 6.14 the rings themselves count too; older supported kernels charge them
//! only to the memory cgroup. A process with `CAP_IPC_LOCK` is exempt.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The first Linux version that counts io_uring memory towards the locked memory limit.
const KERNEL_COUNTING_RINGS: (u32, u32) = (6, 14);

/// The sentence of an error message that says how to raise the limit.
pub(crate) const HOW_TO_RAISE: &str = "Raise it with ulimit -l, LimitMEMLOCK= in a systemd unit or \
    --ulimit memlock=-1 for a container";

/// Returns the locked memory limit in bytes, or `None` if it is unlimited.
fn limit() -> Option<u64> {
    getrlimit(Resource::Memlock).current
}

/// Returns the locked memory limit in bytes, if there is one and Linux version `kernel` counts
/// io_uring memory towards it. An unknown version is assumed to count it.
pub(crate) fn limit_of_rings(kernel: Option<(u32, u32)>) -> Option<u64> {
    kernel.is_none_or(|version| version >= KERNEL_COUNTING_RINGS).then(limit).flatten()
}

/// Raises the soft locked memory limit (`RLIMIT_MEMLOCK`) to the hard limit, which needs no
/// privileges.
pub(crate) fn raise() {
    let Rlimit { current, maximum } = getrlimit(Resource::Memlock);
    if current != maximum {
        // On failure, the limit stays as it was.
        let _ = setrlimit(Resource::Memlock, Rlimit { current: maximum, maximum });
    }
}
