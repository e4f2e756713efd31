//! Advisory locks that keep two processes from writing the same files of a directory.
//!
//! The locks are on the directory itself, so they add no file, survive renames inside it, and end
//! with the process. Each lasts until the `File` that it was taken on is closed. On a file system
//! without locks, every attempt succeeds.

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;

/// Locks all files of `directory`. Fails if another process has locked any.
pub fn lock_all(directory: &File) -> io::Result<()> {
    refuse_if(matches!(directory.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Locks the set of files in `directory` that is called `name`. Fails if another process has locked
/// that set or all files. Nodes whose files have different names can thus share a directory.
pub fn lock_name(directory: &File, name: &str) -> io::Result<()> {
    refuse_if(matches!(directory.try_lock_shared(), Err(TryLockError::WouldBlock)))?;
    // A directory cannot be opened for writing, which a write lock requires. So take a read lock,
    // and then look for another holder. Of two simultaneous attempts, at most one succeeds.
    let mut byte = libc::flock {
        l_type: libc::F_RDLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: offset_of(name),
        l_len: 1,
        l_pid: 0,
    };
    // SAFETY: the descriptor is open, and both commands take a pointer to a `flock`.
    let is_answered = unsafe {
        libc::fcntl(directory.as_raw_fd(), libc::F_OFD_SETLK, &raw const byte);
        byte.l_type = libc::F_WRLCK as libc::c_short;
        libc::fcntl(directory.as_raw_fd(), libc::F_OFD_GETLK, &raw mut byte) == 0
    };
    refuse_if(is_answered && byte.l_type != libc::F_UNLCK as libc::c_short)
}

/// Returns the offset of the byte whose lock stands for `name`. All releases must agree on it.
fn offset_of(name: &str) -> i64 {
    let mix = |hash: i64, byte: u8| hash.wrapping_mul(257).wrapping_add(i64::from(byte));
    name.bytes().fold(0, mix) & i64::MAX
}

fn refuse_if(is_taken: bool) -> io::Result<()> {
    match is_taken {
        true => Err(io::Error::other("locked by another process. Stop that process first")),
        false => Ok(()),
    }
}
