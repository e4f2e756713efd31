//! `daemonize yes`: continues in a background process, in a new session without a terminal.
//!
//! The parent waits until the child accepts clients or exits. So a script can use the node on its
//! next line, and a failed startup gives an error message and an exit status. Interrupting the
//! parent does not stop the child.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

/// The byte with which a daemonized child tells its waiting parent that it is ready. No error
/// message contains it.
const READY: u8 = 0;

/// The child's pipe to the waiting parent. Standard output and error go there until the child is
/// ready.
pub struct ParentPipe {
    pipe: io::PipeWriter,
    null: File,
}

impl ParentPipe {
    /// Redirects standard output and error to `/dev/null` and tells the parent to exit
    /// successfully.
    pub fn ready(mut self) -> io::Result<()> {
        for stream in [libc::STDOUT_FILENO, libc::STDERR_FILENO] {
            replace(stream, self.null.as_raw_fd())?;
        }
        // Ignore errors: the parent may have been interrupted.
        let _ = self.pipe.write_all(&[READY]);
        Ok(())
    }
}

/// Daemonizes the process, which must have only one thread. Forks, and returns only in the child,
/// in a new session, with a pipe to the parent as its standard output and error. The parent waits
/// for the child's startup and exits.
pub fn detach() -> io::Result<ParentPipe> {
    let (reader, pipe) = io::pipe()?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    // SAFETY: the child can continue normally only if no other thread holds a lock during the fork.
    // `crate::begin` runs before any thread is spawned.
    match unsafe { libc::fork() } {
        -1 => return Err(io::Error::last_os_error()),
        0 => {}
        child => {
            drop(pipe);
            std::process::exit(wait(child, reader));
        }
    }
    // SAFETY: `setsid` has no arguments or preconditions.
    if unsafe { libc::setsid() } == -1 {
        return Err(io::Error::last_os_error());
    }
    replace(libc::STDIN_FILENO, null.as_raw_fd())?;
    replace(libc::STDOUT_FILENO, pipe.as_raw_fd())?;
    replace(libc::STDERR_FILENO, pipe.as_raw_fd())?;
    Ok(ParentPipe { pipe, null })
}

/// Waits until the child is ready or has exited. Returns the parent's exit status: 0 if the child
/// is ready, otherwise the child's status, or 128 plus the signal that killed it.
fn wait(child: libc::pid_t, reader: io::PipeReader) -> i32 {
    let mut said = Vec::new();
    let _ = BufReader::new(reader).read_until(READY, &mut said);
    if said.last() == Some(&READY) {
        return 0;
    }
    let mut status = 0;
    // SAFETY: the pointer refers to a live integer.
    let ended = unsafe { libc::waitpid(child, &mut status, 0) } == child;
    // If SIGCHLD is ignored, the child's status is unavailable; report status 1.
    let status = if ended { ExitStatus::from_raw(status) } else { ExitStatus::from_raw(1 << 8) };
    if !status.success() {
        let _ = io::stderr().write_all(&said);
        let place = if said.is_empty() { "; see the log file" } else { "" };
        eprintln!("ringfort: failed to start in the background ({status}){place}");
    }
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
}

/// Redirects the standard stream `stream` to `file`.
fn replace(stream: RawFd, file: RawFd) -> io::Result<()> {
    // SAFETY: both descriptors are open, and no Rust object owns the descriptor of a standard
    // stream.
    let replaced = unsafe { libc::dup2(file, stream) };
    if replaced == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
