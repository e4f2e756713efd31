//! `supervised`: notifies systemd or upstart that the node is loading, ready or stopping.
//!
//! systemd receives `KEY=value` lines on the datagram socket in `NOTIFY_SOCKET` (sd_notify(3)).
//! upstart (`UPSTART_JOB`) waits for the process to stop itself with SIGSTOP.

use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use ringfort_config::Supervised;
use ringfort_server::os_error_text;

/// The service manager to notify, if any.
pub enum Supervisor {
    Nobody,
    Upstart,
    Systemd { socket: OsString },
}

impl Supervisor {
    /// Detects the supervisor that `supervised` selects, and logs a warning if it is missing. Under
    /// upstart, the process stops here until upstart resumes it.
    pub fn find(supervised: Supervised) -> Supervisor {
        let upstart = std::env::var_os("UPSTART_JOB");
        let socket = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty());
        let supervised = match supervised {
            Supervised::Auto if upstart.is_some() => Supervised::Upstart,
            Supervised::Auto if socket.is_some() => Supervised::Systemd,
            other => other,
        };
        match (supervised, socket) {
            (Supervised::Upstart, _) if upstart.is_none() => {
                ringfort_server::warning!(
                    "Ignoring 'supervised upstart', because UPSTART_JOB is not set"
                );
                Supervisor::Nobody
            }
            (Supervised::Upstart, _) => {
                ringfort_server::notice!(
                    "Raising SIGSTOP to tell upstart that the server is ready"
                );
                // SAFETY: `raise` takes no pointers, and SIGSTOP only suspends the process.
                unsafe { libc::raise(libc::SIGSTOP) };
                Supervisor::Upstart
            }
            (Supervised::Systemd, Some(socket)) => {
                ringfort_server::notice!(
                    "Reporting to systemd. The unit's TimeoutStartSec and TimeoutStopSec must \
                     allow for loading and saving the data"
                );
                Supervisor::Systemd { socket }
            }
            (Supervised::Systemd, None) => {
                ringfort_server::warning!(
                    "Ignoring 'supervised systemd', because NOTIFY_SOCKET is not set"
                );
                Supervisor::Nobody
            }
            (Supervised::Auto | Supervised::No, _) => Supervisor::Nobody,
        }
    }

    pub fn is_supervised(&self) -> bool {
        !matches!(self, Supervisor::Nobody)
    }

    pub fn loading(&self) {
        self.tell("STATUS=Ringfort is loading...\n");
    }

    pub fn ready(&self) {
        self.tell("STATUS=Ready to accept connections\nREADY=1\n");
    }

    pub fn stopping(&self) {
        self.tell("STATUS=Shutting down\nSTOPPING=1\n");
    }

    fn tell(&self, lines: &str) {
        let Supervisor::Systemd { socket } = self else {
            return;
        };
        if let Err(error) = send(socket, lines) {
            ringfort_server::warning!("Cannot notify systemd: {}", os_error_text(&error));
        }
    }
}

fn send(socket: &OsString, lines: &str) -> io::Result<()> {
    // A leading `@` represents the NUL byte of an abstract socket address.
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(lines.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_is_notified_of_readiness() {
        let name = format!("ringfort-supervision-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let systemd = UnixDatagram::bind_addr(&address).unwrap();
        Supervisor::Systemd { socket: format!("@{name}").into() }.ready();
        let mut buffer = [0; 128];
        let length = systemd.recv(&mut buffer).unwrap();
        let told = std::str::from_utf8(&buffer[..length]).unwrap();
        assert!(told.lines().any(|line| line == "READY=1"), "{told}");
    }
}
