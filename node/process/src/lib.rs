//! What all roles of the process share: setup before the workers start, cleanup after they stop,
//! and changes of the configuration ([`reconfigure`]) and of the users ([`acl`]) in between.
//!
//! [`begin`] may fork, so it must run while the process has one thread and no io_uring instance. It
//! enters `dir`, configures the log, installs signal handlers and raises the open file limit. The
//! caller then opens its listeners, writes the pid file, calls [`announce_initialized`], loads its
//! data and calls [`Process::ready`]. After the last worker has stopped, it calls [`Process::end`].

pub mod acl;
mod banner;
mod crash_report;
mod daemon;
pub mod directory_lock;
pub mod layout;
mod listening;
mod open_files;
mod pid_file;
pub mod pinning;
pub mod random;
pub mod reconfigure;
mod signals;
mod socket_group;
mod supervision;
pub mod temporary_files;
mod topology;

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

pub use banner::{
    Listening, announce_initialized, announce_running, failed_listening, version_line, warnings,
};
use daemon::ParentPipe;
pub use listening::{open_listeners, probe_listeners, validate_listeners};
use pid_file::PidFile;
use ringfort_config::{Config, IoBackend, LoadedConfig, LogLevel};
use ringfort_net::listen::is_stale_socket;
use ringfort_net::{Backend, RingError};
use ringfort_resp::log_text;
use ringfort_server::log::{self, Level};
use ringfort_server::{ServerShared, os_error_text};
pub use signals::{ShutdownSignal, Signals};
use supervision::Supervisor;

/// The process-level resources set up at startup, such as signal handling, the supervisor and the
/// pid file. Owned by the main thread.
pub struct Process {
    /// Reports SIGTERM and SIGINT. Clone it for each receiver.
    pub signals: Signals,
    /// `maxclients`, reduced if necessary to fit the open file limit.
    pub maxclients: u32,
    supervisor: Supervisor,
    /// In daemon mode, the pipe to the parent that waits for startup to finish.
    waiting: Cell<Option<ParentPipe>>,
    is_daemon: bool,
    pid_file: Option<PidFile>,
    /// The absolute path of the Unix socket, for removing it at shutdown. `None` if there is none.
    unix_socket: Option<PathBuf>,
}

/// The number of file descriptors reserved for uses other than client connections.
pub const FILES_RESERVED: u64 = 64;

/// Sets up the process before workers start: configures the log, enters `dir`, daemonizes if
/// configured, installs signal handlers, and raises the open file limit.
/// `reserved_files` is the number of file descriptors needed in addition to client connections.
/// Errors are already logged; the caller should exit with status 1.
pub fn begin(loaded: &LoadedConfig, reserved_files: u64) -> Result<Process, io::Error> {
    let config = &loaded.config;
    ringfort_heap::configure(!config.process.disable_thp);
    configure_log(config);
    ringfort_server::reported_version::configure(config.clients.reported_redis_version.to_string());
    crash_report::watch();
    // Caches the limit, so that no worker has to read the cgroup files.
    ringfort_config::cgroup::memory_limit();
    enter_directory(config).inspect_err(|error| {
        ringfort_server::warning!(
            "Can't chdir to '{}': {}",
            config.persistence.dir.as_path().display(),
            os_error_text(error)
        );
    })?;

    let supervisor = Supervisor::find(config.process.supervised);
    let background = config.process.daemonize && !supervisor.is_supervised();
    let waiting = background.then(daemon::detach).transpose().inspect_err(|error| {
        ringfort_server::warning!("Can't run in the background: {}", os_error_text(error));
    })?;
    // From here on the PID is final.
    temporary_files::initialize();
    banner::announce_start(loaded);
    let signals = Signals::watch().inspect_err(|error| {
        ringfort_server::warning!("Can't install signal handlers: {}", os_error_text(error));
    })?;
    open_files::reserve(reserved_files);
    let maxclients = open_files::make_room(config.clients.maxclients)?;
    supervisor.loading();
    // Resolve the path now, because CONFIG SET may change the working directory.
    let unix_socket = &config.network.unixsocket;
    let unix_socket = match unix_socket.is_empty() {
        true => None,
        false => std::path::absolute(unix_socket.as_path()).ok(),
    };
    log::set_role(log::Role::Primary);
    Ok(Process {
        signals,
        maxclients,
        supervisor,
        waiting: Cell::new(waiting),
        is_daemon: background,
        pid_file: None,
        unix_socket,
    })
}

/// Creates the state that a role's `threads` event loop threads share, and selects their driver.
/// An error is already logged; the caller should exit with status 1.
pub fn server_state(config: &Config, threads: usize) -> Result<Arc<ServerShared>, RingError> {
    let backend = match config.threading.io_backend {
        IoBackend::Auto => Backend::Auto,
        IoBackend::IoUring => Backend::IoUring,
        IoBackend::Epoll => Backend::Epoll,
    };
    let shared = ServerShared::new(threads, backend, crate::random::hex());
    shared.map(Arc::new).inspect_err(|error| ringfort_server::warning!("{error}"))
}

/// Logs why a role cannot start or continue, and returns the process's exit code.
pub fn fail(reason: std::fmt::Arguments) -> ExitCode {
    ringfort_server::warning!("{reason}");
    ExitCode::FAILURE
}

/// Applies `loglevel`, `logfile` and `crash-log-enabled`.
pub fn configure_log(config: &Config) {
    crash_report::set_enabled(config.process.crash_log_enabled);
    log::set_level(match config.process.loglevel {
        LogLevel::Debug => Some(Level::Debug),
        LogLevel::Verbose => Some(Level::Verbose),
        LogLevel::Notice => Some(Level::Notice),
        LogLevel::Warning => Some(Level::Warning),
        LogLevel::Nothing => None,
    });
    log::set_file(config.path_of(&config.process.logfile));
}

/// Changes the working directory to `dir`.
pub fn enter_directory(config: &Config) -> io::Result<()> {
    std::env::set_current_dir(config.persistence.dir.as_path())
}

impl Process {
    /// Call this once the listeners are open. A second start of the same configuration fails before
    /// that, and so cannot replace the running node's pid file and then delete it.
    pub fn write_pid_file(&mut self, config: &Config) {
        self.pid_file = PidFile::write(&config.process.pidfile, self.is_daemon);
    }

    /// Announces readiness in the log, to the supervisor if there is one, and to a daemon's waiting
    /// parent.
    pub fn ready(&self, listening: Listening) {
        banner::announce_ready(listening);
        self.supervisor.ready();
        if let Some(Err(error)) = self.waiting.take().map(ParentPipe::ready) {
            ringfort_server::warning!("Can't detach from the terminal: {}", os_error_text(&error));
        }
    }

    /// Tells systemd, if it supervises the process, that a shutdown has begun.
    pub fn stopping(&self) {
        self.supervisor.stopping();
    }

    /// Removes the Unix socket, temporary files and pid file, and logs the exit. Call it after the
    /// workers have stopped.
    pub fn end(self) {
        // Connections closed a while ago, so a new node may already listen on this path. Remove the
        // socket only if nothing accepts on it.
        if let Some(path) = self.unix_socket.filter(|path| is_stale_socket(path)) {
            ringfort_server::notice!("Deleting the Unix socket");
            let _ = std::fs::remove_file(path);
        }
        temporary_files::remove_all(Path::new("."));
        drop(self.pid_file);
        ringfort_server::warning!("Ringfort {}", log_text::EXITING);
    }
}
