//! The extent of randomised tests.

/// Returns the number of seeds, rounds or steps to run: `full`, or a fifth of it if
/// `RINGFORT_SHORT` is set, as by `make test`.
pub fn scaled(full: usize) -> usize {
    if std::env::var_os("RINGFORT_SHORT").is_some() { full.div_ceil(5) } else { full }
}
