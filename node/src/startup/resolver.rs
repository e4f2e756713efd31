//! Where a static binary looks up the names of hosts.
//!
//! glibc loads a library for each source that `nsswitch.conf` names, but for the two that it has built in. Into a static binary that
//! brings a second glibc, the machine's, and the process crashes unless both are of one version.

/// Keeps a static binary to `/etc/hosts` and DNS. Only for a process with one thread.
pub fn keep_to_built_in_sources() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        // SAFETY: declared as in glibc's nss.h; both strings end with a zero and live for ever.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}
