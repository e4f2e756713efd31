//! Restricts host name resolution in a statically linked binary.
//!
//! glibc loads a shared library for each source in `nsswitch.conf` except its two built-in ones. In
//! a static binary that also loads the system's glibc, and the process crashes unless the two
//! versions match.
//!
//! This module belongs to the binary, not the library, because `packaging/build` enables
//! `crt-static` only for the binary crate.

/// Limits name lookups in a static binary to `/etc/hosts` and DNS. The process must have only one
/// thread.
pub fn use_built_in_sources_only() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        // SAFETY: the declaration matches glibc's `nss.h`, and both strings are static and
        // NUL-terminated.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}
